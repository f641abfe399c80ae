"""Types that are written with aliases and qualifiers have the texts, schemas and hashes of the previous release."""

import sys

import pytest

from support.compat.older_releases import older_environment
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command


def descriptions(variables: dict[str, str]) -> list[str]:
    result = run_command([sys.executable, "aliased_types.py"], PROGRAMS, variables)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.mark.deep
def test_a_type_that_the_previous_release_accepts_is_stored_as_before() -> None:
    pairs = zip(descriptions(older_environment()), descriptions(environment()), strict=True)
    accepted = [(old, new) for old, new in pairs if not old.endswith("rejected")]

    assert len(accepted) > 200
    assert [(old, new) for old, new in accepted if old != new] == []
