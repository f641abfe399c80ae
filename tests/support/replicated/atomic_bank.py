"""The source of an atomic class, the edits that tests make to it, and helpers that run it."""

from typing import Any

from raftify_ffi import Timed
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import INTERNAL_PREFIX

from .checked_replica import CheckedReplica
from .replica import Replica

BANK = """
import time
from decimal import Decimal
from raftify_ffi import Json, Refused

@dataclass
class Account:
    cents: int = 0
    #account

class Bank(Timed, atomic=True):
    accounts: Table[str, Account]
    transfers: int = 0
    #fields

    def __init__(self) -> None:
        super().__init__()
        self.accounts = Table()

    @command
    def open(self, name: str, account: Account) -> Account:
        account.cents += 1
        self.accounts[name] = account
        return account

    @command
    def transfer(self, payer: str, payee: str, cents: int) -> None:
        self.accounts[payer].cents -= cents
        self.accounts[payee].cents += cents
        self.transfers += 1

    @command
    def run(self) -> int:
        result = 0
        #run
        return result

    @command
    def remind(self, name: str) -> None:
        self.alarms.set(name, 1.0)

    def on_alarm(self, name: str) -> None:
        self.transfers += 1
        self.alarms.set(f"after {name}", 100.0)
        self.accounts[name].cents += 10

    @query
    def cents(self, name: str) -> int:
        self.accounts[name].cents += 1000
        return self.accounts[name].cents
    #methods
"""
PLAIN = {", atomic=True": ""}
SINCE_2 = {"atomic=True": "atomic=Since(2), version=2"}
NOTE = {"atomic=True": "atomic=True, version=2", "#account": "note: Annotated[str, Since(2)] = ''"}
HOOK = """
    @on_activation(2)
    def add_notes(self) -> None:
        for name, account in self.accounts.items():
            account.note = name
        self.alarms.set("notes", 1.0)
        self.transfers = LAST
"""
MIGRATION = """
@dataclass
class Wallet:
    cents: int = 0
    tier: str = ""

class NewBank(Timed, name="Bank", version=2, before=Bank, atomic=True):
    wallets: Table[str, Wallet]

    def __init__(self) -> None:
        super().__init__()
        self.wallets = Table()

    def upgrade(self, old: Bank) -> None:
        old.accounts["ann"].cents += 1
        self.wallets = old.accounts
        self.wallets["bob"].tier = "gold"
"""
WITH_DICT = PLAIN | {"accounts: Table[": "accounts: dict[", "self.accounts = Table()": "self.accounts = {}"}


def running(code: str) -> dict[str, str]:
    return {"#run": code.replace("\n", "\n        ")}


def replica_of(module: Any) -> CheckedReplica:
    """The accounts "ann" and "bob" have 100 cents each."""
    replica = CheckedReplica(module.Bank, format=7)
    for name in ("ann", "bob"):
        replica.call(module.Bank.open, name, module.Account(99))
    return replica


def balances(bank: Any) -> dict[str, int]:
    return {name: account.cents for name, account in bank.accounts.items()}


async def digest_of(replica: Replica) -> object:
    return (await replica.machine.digest(b"")).parts


def pass_time(replica: Replica, at: float) -> None:
    arguments = signature_of(Timed.pass_time).write((1, at, replica.machine.index), {})
    replica.apply(INTERNAL_PREFIX + replica.machine.interface.beginning("pass_time") + arguments)
