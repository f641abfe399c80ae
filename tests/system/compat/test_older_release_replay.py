"""The check of a replay, in a directory that the previous release uses too. `make test-older` builds that release."""

from pathlib import Path

import pytest

from support.compat.older_releases import older_environment
from support.replicated.crashing_billing import CrashingBilling
from support.running.child_environment import environment

pytestmark = pytest.mark.deep


def test_the_older_library_restores_the_state_after_a_refusal(tmp_path: Path) -> None:
    billing = CrashingBilling(tmp_path)
    assert billing.run("net + 19", older_environment()) == "119 None None"

    assert "differs" in billing.run("net + 21", environment())
    assert billing.run("net + 19", older_environment()) == "238 None None"
    assert billing.run("19 + net", environment()).startswith("357 None")
