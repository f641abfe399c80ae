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
TYPES_PER_SEED = 50
TIMEOUT = 300
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(2 * TIMEOUT)]


def outcomes(variables: dict[str, str], arguments: tuple[str, ...]) -> list[str]:
    command = [sys.executable, "codec_outcomes.py", *arguments]
    result = run_command(command, PROGRAMS, {**variables, "PYTHONHASHSEED": "0"}, TIMEOUT)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


def compare_releases(*arguments: str) -> Counter[tuple[str, ...]]:
    """Returns how often each step has succeeded and failed."""
    older = outcomes(older_environment(), arguments)
    current = outcomes(environment(), arguments)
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
