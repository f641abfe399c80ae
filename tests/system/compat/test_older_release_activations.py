"""The errors, sizes, snapshots and digests of activations equal those of the previous release, which `make test-older` builds."""

import sys

import pytest

from support.compat.older_releases import older_environment
from support.locations import PROGRAMS
from support.running.child_environment import environment
from support.running.processes import run_command

CASES = 60
TIMEOUT = 300
pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(2 * TIMEOUT)]


@pytest.mark.parametrize("seed", [0])
@pytest.mark.parametrize(("format", "states"), [(2, "plain"), (6, "plain"), (6, "odd"), (9, "plain")])
def test_generated_activations_end_as_in_the_previous_release(format: int, states: str, seed: int) -> None:
    def outcomes(variables: dict[str, str]) -> list[str]:
        command = [sys.executable, "activation_outcomes.py", str(format), states, str(seed * CASES), str(CASES)]
        result = run_command(command, PROGRAMS, {**variables, "PYTHONHASHSEED": "0"}, TIMEOUT)
        assert result.returncode == 0, result.stderr
        return result.stdout.splitlines()

    expected = outcomes(older_environment())
    assert outcomes(environment()) == expected
    assert 0 < sum("error=''" in line for line in expected) < CASES
