"""A class that uses pydantic without declaring a model has the hashes, bytes and outcomes that it has on the previous release."""

import sys

import pytest

from support.compat.older_releases import older_environment
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command


def outcomes(variables: dict[str, str]) -> list[str]:
    result = run_command([sys.executable, "pydantic_outside_types.py"], PROGRAMS, variables)
    assert result.returncode == 0, result.stderr
    return result.stdout.splitlines()


@pytest.mark.deep
def test_a_class_without_declared_models_behaves_as_in_the_previous_release() -> None:
    current = outcomes(environment())
    assert current == outcomes(older_environment())
    assert {line.split()[1] for line in current} >= {"ok", "error", "unsent"}
