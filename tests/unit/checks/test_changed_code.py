"""A changed command body does not rewrite history, or the node reports it."""

import sys
import types
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raftify_ffi._checks.releases.hashing.fingerprint import Body, Fingerprint, fingerprint_of
from raftify_ffi._checks.releases.policy import Policy, Verdict
from raftify_ffi._checks.releases.release import Release
from raftify_ffi._classes.definition.replicated import versions_of
from raftify_ffi.kit import SharedState
from support.running.source_modules import module_of

pytestmark = pytest.mark.filterwarnings("error:Module globals:DeprecationWarning")


SOURCE = """
from dataclasses import dataclass
from raftify_ffi import Timed, command, query
FEE = 1
def rounded(amount): return round(amount, 2)
@dataclass
class Item:
    price: int = 3
    def cost(self): return self.price * 4
class Shop(Timed):
    items: list[Item]
    LIMIT = 5
    def _fee(self): return FEE + self.LIMIT
    def on_alarm(self, name): self.items.pop(6)
    @command
    def buy(self, item: Item) -> str:
        total = rounded(item.cost() + self._fee())
        self.items.append(Item())
        return f"{total:>9} paid"
    @query
    def count(self) -> int: return 7
"""


@pytest.fixture(params=["source", "no source"])
def fingerprint(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    def of(text: str) -> Fingerprint:
        module, file = types.ModuleType("shop"), tmp_path / f"shop_{hash(text)}.py"
        if request.param == "source":
            file.write_text(text)
            module.__file__ = str(file)
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(compile(text, str(file), "exec", dont_inherit=True), vars(module))
        return fingerprint_of(versions_of(module.Shop))

    return of


def unmarked(new: Fingerprint, old: Fingerprint) -> list[str]:
    verdicts = Policy(Release(new), refuses=True).pair(Release(old)).commands(1, may_be_older=False)
    assert set(verdicts.values()) <= {Verdict.SAME, Verdict.UNMARKED}
    return [name for name, verdict in verdicts.items() if verdict is Verdict.UNMARKED]


def test_only_changes_that_a_command_reaches_count(fingerprint: Callable[[str], Fingerprint]) -> None:
    before = fingerprint(SOURCE)
    for old, new, changed in (
        ("FEE = 1", "\n\n# The fee.\nFEE = (1)", []),
        ("        total =", '        """Buys."""\n\n        total =', []),
        ("item.cost() + self", "\n item.cost()  # net\n + self", []),
        ("Item", "Article", []),
        ("return 7", "return 8", []),
        ("FEE = 1", "FEE = 2", ["Shop.buy"]),
        ("amount, 2", "amount, 1", ["Shop.buy"]),
        ("= 3", "= 0", ["Shop.buy"]),
        ("* 4", "* 5", ["Shop.buy"]),
        ("LIMIT = 5", "LIMIT = 6", ["Shop.buy"]),
        ("FEE +", "FEE -", ["Shop.buy"]),
        (" paid", " due", ["Shop.buy"]),
        ("pop(6)", "pop(0)", ["Shop.pass_time"]),
    ):
        assert unmarked(fingerprint(SOURCE.replace(old, new)), before) == changed, new


@pytest.mark.parametrize("fingerprint", ["source"], indirect=True)
def test_the_hashes_are_those_of_release_0_9_0(fingerprint: Callable[[str], Fingerprint]) -> None:
    code = fingerprint(SOURCE)
    assert code.id == "925a913bc86a"
    assert code.bodies(1)["Shop.buy"] == Body(bytecode="50fb5a3abb66", by_version=((0, "291a1d8cc980"),))


WITH_IMPORT = SOURCE.replace("        total =", "        import math\n        total =")
#: The hashes that release 0.8.0 computes for it.
ON_PYTHON_3_14 = Body("cd741e66317a", "", by_version=((0, "18eed127de6b"),))
ON_PYTHON_3_15 = Body("7e491b92aec2", "", by_version=((0, "53d5f36279a4"),))


@pytest.mark.parametrize("fingerprint", ["source"], indirect=True)
def test_a_command_with_an_import_agrees_across_python_3_15(fingerprint: Callable[[str], Fingerprint]) -> None:
    mine, changed = fingerprint(WITH_IMPORT), fingerprint(WITH_IMPORT.replace("import math", "import cmath"))
    assert mine.bodies(1)["Shop.buy"].by_version == ON_PYTHON_3_15.by_version

    with_both_forms = ON_PYTHON_3_15.with_older_python(ON_PYTHON_3_14)
    for theirs in (ON_PYTHON_3_14, ON_PYTHON_3_15, with_both_forms):
        stored = msgspec.json.encode(Fingerprint("another Python", [(1, 1, {"Shop.buy": theirs})]))
        other = msgspec.json.decode(stored, type=Fingerprint)
        assert unmarked(mine, other) == unmarked(other, mine) == []
        assert unmarked(changed, other) == unmarked(other, changed) == ["Shop.buy"]


@pytest.mark.parametrize("python", ["cpython-310", "cpython-315"])
def test_a_record_of_release_0_2_0_refuses_no_command(fingerprint: Callable[[str], Fingerprint], python: str) -> None:
    stored = f'["{python}", [[1, 1, {{"Shop.buy": ["4be1ca09c01a", "of that process", 0]}}]]]'
    assert unmarked(fingerprint(SOURCE), msgspec.json.decode(stored, type=Fingerprint)) == []


@pytest.mark.parametrize("use", ["fees.fee()", "fees.FEE", "FEE", "self.fee()", "partial_fee()"])
def test_a_change_in_another_module_of_the_application_counts(
    use: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = f"""
import functools, fees, raftify_ffi
from fees import FEE
partial_fee = functools.partial(fees.fee)
class Shop(raftify_ffi.Replicated):
    fee = staticmethod(fees.fee)
    @raftify_ffi.command
    def buy(self) -> int:
        total: int = {use}
        return total
"""

    def with_fee(fee: int) -> Fingerprint:
        fees = module_of(tmp_path / f"fees_{fee}.py", f"FEE = {fee}\ndef fee(): return FEE\n")
        monkeypatch.setitem(sys.modules, "fees", fees)
        monkeypatch.setitem(sys.modules, fees.__name__, fees)
        return fingerprint_of(versions_of(module_of(tmp_path / "shop.py", shop).Shop))

    assert unmarked(with_fee(1), with_fee(1)) == []
    assert unmarked(with_fee(1), with_fee(2)) == ["Shop.buy"]


def test_the_kit_has_no_fingerprint() -> None:
    assert fingerprint_of(versions_of(SharedState)).classes == []


def test_a_change_beyond_the_size_limit_of_the_handshake_is_still_noticed() -> None:
    def announced(last: str) -> Fingerprint:
        bodies = {f"Bank.command_{number:03}": Body(bytecode="b" * 12) for number in range(999)}
        return Fingerprint("python", [(1, 1, bodies | {"Bank.last": Body(bytecode=last)})], last).within(16 << 10)

    assert len(msgspec.json.encode(announced("old"))) <= 16 << 10
    assert not unmarked(announced("old"), announced("old"))
    (name,) = unmarked(announced("old"), announced("new"))
    assert name.startswith("one of the ")
