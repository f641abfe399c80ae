"""Bytes, results, errors, restored values and digests equal those of the previous release, which `make test-older` builds."""

import re
import sys
from collections import Counter

import pytest

from support.compat.older_releases import older_environment
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command

#: msgspec quotes a type that it rejects with its module, which may move.
PRIVATE_MODULE = re.compile(r"raftify_ffi\._[a-z_.]+")
AMBIGUOUS_UNION = "Type unions may not contain more than one"
SHARED_VALUE = "is stored like another value of its union"
TYPES_PER_SEED = 50
TIMEOUT = 300
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(2 * TIMEOUT)]


def outcomes(variables: dict[str, str], arguments: tuple[str, ...]) -> list[str]:
    command = [sys.executable, "codec_outcomes.py", *arguments]
    result = run_command(command, PROGRAMS, {**variables, "PYTHONHASHSEED": "0"}, TIMEOUT)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


def without_unions_of_enums(current: list[str], older: list[str]) -> tuple[list[str], list[str]]:
    """Leaves out the unions of an enum with another enum or a `Literal`, which this release accepts unless they share a value."""
    rejected = {type_name(line) for line in older if "\tdefine\terror" in line and AMBIGUOUS_UNION in line}
    added = rejected & {type_name(line) for line in current if "\tdefine\tok" in line or SHARED_VALUE in line}
    return without_types(current, added), without_types(older, added)


def type_name(line: str) -> str:
    """It is empty for a line of the log."""
    return re.split(r"[,\t]", line)[0]


def without_types(lines: list[str], names: set[str]) -> list[str]:
    kept, name = [], ""
    for line in lines:
        name = type_name(line) or name
        if name not in names:
            kept.append(line)
    return kept


def compare_releases(*arguments: str) -> Counter[tuple[str, ...]]:
    """Returns how often each step has succeeded and failed."""
    older = outcomes(older_environment(), arguments)
    current = outcomes(environment(), arguments)
    current, older = without_unions_of_enums(current, older)
    for line, expected in zip(current, older, strict=True):
        assert PRIVATE_MODULE.sub("", line) == PRIVATE_MODULE.sub("", expected)

    counts = Counter(tuple(line.split("\t")[1:3]) for line in current)
    for step in ("write", "read", "result", "query", "client", "row", "snapshot"):
        assert min(counts[step, "ok"], counts[step, "error"]) > TYPES_PER_SEED, step
    assert min(counts["restore", "ok"], counts["digest", "ok"]) > TYPES_PER_SEED
    return counts


def test_each_scalar_container_and_record_behaves_as_in_the_previous_release() -> None:
    compare_releases("basic")


def test_each_union_of_two_scalars_behaves_as_in_the_previous_release() -> None:
    compare_releases("unions")


@pytest.mark.parametrize("seed", range(3))
def test_nested_types_behave_as_in_the_previous_release_before_and_after_an_activation(seed: int) -> None:
    counts = compare_releases(str(seed * TYPES_PER_SEED), str(TYPES_PER_SEED))
    assert counts["activate", "ok"]
