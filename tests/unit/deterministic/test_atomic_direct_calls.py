"""Atomic classes: the constructor, `on_alarm`, hooks and `upgrade`, when no node calls them."""

import runpy
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidConfig
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._classes.definition import transactions
from raftify_ffi._classes.definition.replicated import versions_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._tables.changes import RowLimit
from support.replicated.atomic_bank import BANK, HOOK, MIGRATION, NOTE, PLAIN, WITH_DICT, balances, running
from support.replicated.releases import IMPORTS, Load, edited
from support.replicated.releases import load as load
from support.replicated.replica import Replica

SEED = """
        self.accounts["ann"] = ann = Account(100)
        self.accounts.setdefault("bob", Account()).cents += 50
        self.transfer("ann", "bob", 5)
        ann.cents += 1
        self.alarms.set("ann", 1.0)"""
SEEDED = {"self.accounts = Table()": f"self.accounts = Table(){SEED}"}
DATACLASS = f"""
@dataclass
class Branch(Bank):
    accounts: Table[str, Account] = field(default_factory=Table)

    def __post_init__(self) -> None:
        Timed.__init__(self){SEED}
"""


@pytest.mark.parametrize(
    "source",
    [
        edited(BANK, SEEDED) + "Branch = Bank",
        edited(BANK, SEEDED, PLAIN) + "class Branch(Bank, atomic=True): ...",
        BANK + f"class Branch(Bank):\n    def __init__(self) -> None:\n        super().__init__(){SEED}",
        BANK + DATACLASS,
    ],
    ids=["own", "inherited", "extended", "dataclass"],
)
def test_a_constructor_stores_changes_in_place(load: Load, source: str) -> None:
    branch = Replica(load(source).Branch, format=7).state
    assert (balances(branch), list(branch.alarms.fresh)) == ({"ann": 96, "bob": 55}, ["ann"])


def test_a_constructor_stores_changes_in_a_module_with_the_name_of_a_standard_one(tmp_path: Path) -> None:
    path = tmp_path / "mailbox.py"
    path.write_text(IMPORTS + edited(BANK, SEEDED))
    bank = runpy.run_path(str(path), run_name="mailbox")["Bank"]()
    assert balances(bank) == {"ann": 96, "bob": 55}


def test_the_base_of_an_atomic_class_keeps_its_behaviour(load: Load) -> None:
    bank = load(edited(BANK, SEEDED, PLAIN) + "class Branch(Bank, atomic=True): ...").Bank()
    with pytest.raises(KeyError):
        bank.on_alarm("nobody")
    assert (balances(bank), bank.transfers) == ({"ann": 100, "bob": 0}, 2)


def test_a_node_still_checks_the_fields_that_a_constructor_sets(load: Load) -> None:
    module = load(BANK, {"self.accounts = Table()": "self.accounts, self.transfers = Table(), 'none'"})
    with pytest.raises(InvalidConfig, match="change the value that __init__ sets"):
        DeterministicMachine(module.Bank())


def opened(module: Any) -> Any:
    bank = module.Bank()
    for name in ("ann", "bob"):
        bank.open(name, module.Account(99))
    return bank


def test_a_hook_stores_changes_in_place_without_a_limit(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    bank = opened(load(BANK, NOTE, {"#methods": HOOK, "LAST": "7; self.transfer('ann', 'bob', 5)"}))
    monkeypatch.setattr(transactions, "COMMAND_LIMIT", RowLimit(1, 1))
    bank.add_notes()
    assert [(account.note, account.cents) for account in bank.accounts.values()] == [("ann", 95), ("bob", 105)]


@pytest.mark.parametrize("last", ["int('raises')", "'fails the check'"])
def test_a_failed_hook_changes_nothing(load: Load, last: str) -> None:
    bank = opened(load(BANK, NOTE, {"#methods": HOOK, "LAST": last}))
    with pytest.raises((TypeError, ValueError)):
        bank.add_notes()
    assert (bank.accounts["ann"].note, bank.transfers, bank.alarms.fresh) == ("", 0, {})


@pytest.mark.parametrize("old", [WITH_DICT, PLAIN, {}])
def test_upgrade_stores_changes_in_place(load: Load, old: dict[str, str]) -> None:
    module = load(BANK, old, {"#methods": f"\n{MIGRATION}"})
    new = module.NewBank()
    new.upgrade(opened(module))
    assert dict(new.wallets) == {"ann": module.Wallet(101), "bob": module.Wallet(100, "gold")}


def test_an_upgrade_that_omits_a_field_is_found_before_its_activation(load: Load) -> None:
    omission = {"    wallets: Table[str, Wallet]\n": "    wallets: Table[str, Wallet]\n    owner: str\n"}
    module = load(BANK + MIGRATION, omission, {"self.wallets = Table()": "self.wallets, self.owner = Table(), ''"})
    assert "upgrade does not set owner" in DeterministicMachine(module.NewBank()).facts.obstacles[2]


DIAMOND = """
class Safe(Bank, atomic=True): ...
class Generous(Bank):
    def on_alarm(self, name: str) -> None:
        self.accounts[name].cents += 20
class Branch(Safe, Generous): ...
"""


def test_an_atomic_base_class_does_not_hide_an_override_of_the_handler_that_it_inherits(load: Load) -> None:
    module = load(edited(BANK, PLAIN) + DIAMOND)
    branch = module.Branch()
    branch.open("ann", module.Account(99))
    branch.on_alarm("ann")
    assert balances(branch) == {"ann": 120}


@pytest.mark.parametrize("code", ["pass", "self.on_alarm('ann')", "self.__init__()", "result = Bank().transfers"])
def test_making_a_subclass_atomic_changes_no_code(load: Load, code: str) -> None:
    source = edited(BANK, PLAIN, running(code)) + "class Branch(Bank): ..."
    old = fingerprint_of(versions_of(load(source).Branch))
    new = fingerprint_of(versions_of(load(source, {"(Bank)": "(Bank, version=2, atomic=Since(2))"}).Branch))

    commands = new.shared_commands(old, 1)
    assert {"Branch.run", "Branch.pass_time"} <= commands.keys()
    for mine, theirs in commands.values():
        assert mine.bytecode == theirs.bytecode
        assert not mine.differs(theirs, 1, compares_bytecode=True)
