"""The check of a replay across processes (S47, checked replay)."""

from pathlib import Path

from support.replicated.crashing_billing import CrashingBilling
from support.running.child_environment import environment


def test_neither_a_crash_during_the_check_nor_the_hash_seed_changes_its_result(tmp_path: Path) -> None:
    billing = CrashingBilling(tmp_path)
    harmful = "os._exit(0) if 'CRASH' in os.environ else net + 21"
    assert billing.run("net + 19", environment() | {"PYTHONHASHSEED": "1"}) == "119 None None"
    files = set(tmp_path.rglob("*"))

    assert billing.run(harmful, environment() | {"CRASH": "1"}) == ""
    assert set(tmp_path.rglob("*")) == files
    assert "`Billing.rows` differs" in billing.run(harmful, environment())
    assert billing.run("19 + net", environment() | {"PYTHONHASHSEED": "2"}) == "238 None None"
