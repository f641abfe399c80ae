"""`make bench BENCH=--atomic`: the CPU time of a command in an atomic class, next to the same command in another class.

It applies log entries as a node does, but without one. The engine and the network would add the same time to both.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from orders import ORDER, Order

from raftify_ffi import Replicated, Table, command
from raftify_ffi._model.store import placed
from raftify_ffi._model.store_interface import Batch
from raftify_ffi._replicated.definition.replicated import signature_of
from raftify_ffi._replicated.formats import NEWEST_FORMAT
from raftify_ffi._replicated.machine.machine import Machine

GOAL = 1.25
ROWS = 10_000
BATCH = 1000
ROUNDS = 60


@dataclass
class Account:
    owner: str
    cents: int


class Shop(Replicated):
    accounts: Table[int, Account]
    orders: Table[int, Order]
    visits: Table[int, int]
    transfers: int = 0

    def __init__(self) -> None:
        self.accounts, self.orders, self.visits = Table(), Table(), Table()

    @command
    def fill(self, key: int) -> None:
        self.accounts[key] = Account(f"customer {key}", 1000)
        self.orders[key] = ORDER

    @command
    def transfer(self, key: int) -> None:
        payer, payee = self.accounts[key], self.accounts[ROWS - 1 - key]
        payer.cents -= 5
        payee.cents += 5
        self.accounts[key], self.accounts[ROWS - 1 - key] = payer, payee
        self.transfers += 1

    @command
    def amend(self, key: int) -> None:
        order = self.orders[key]
        order.lines[0].count += 1
        self.orders[key] = order

    @command
    def place(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @command
    def visit(self, key: int) -> None:
        self.visits[key] = self.visits.get(key, 0) + 1

    @command
    def look(self, key: int) -> int:
        return len(self.orders[key].lines)


class AtomicShop(Shop, atomic=True):
    @command
    def transfer(self, key: int) -> None:
        self.accounts[key].cents -= 5
        self.accounts[ROWS - 1 - key].cents += 5
        self.transfers += 1

    @command
    def amend(self, key: int) -> None:
        self.orders[key].lines[0].count += 1


#: The description of each command, and its arguments after the key.
WITH_GOAL = {"transfer": ("changes two small rows and a field", ()), "amend": ("changes an order", ())}
UNCHANGED_CODE = {
    "place": ("assigns an order", (ORDER,)),
    "visit": ("assigns a number", ()),
    "look": ("only reads an order", ()),
}


class Replica:
    def __init__(self, cls: type[Shop]) -> None:
        self._cls = cls
        self.machine = Machine(cls())
        self._place: Callable[..., Any] = placed(1, False, NEWEST_FORMAT)
        self.machine.apply(self.machine.bootstrap.entry, self._place(1, 1, 0.0))
        self.cpu_seconds("fill", range(ROWS), ())

    def cpu_seconds(self, name: str, keys: range, arguments: tuple[Any, ...]) -> float:
        """Applies a batch with one call for each key, and returns the time of a call."""
        machine, signature = self.machine, signature_of(getattr(self._cls, name))
        entries = [machine.interface.beginning(name) + signature.write((key, *arguments), {}) for key in keys]
        positions = [self._place(index, 1, 0.0) for index, _ in enumerate(entries, machine.index + 1)]
        apply: Any = machine.begin_batch(Batch.of(*zip(entries, positions)))

        started = time.process_time()
        for entry in entries:
            apply(entry)
        return (time.process_time() - started) / len(entries)


def compare(plain: Replica, atomic: Replica, name: str, text: str, arguments: tuple[Any, ...]) -> None:
    pairs = []
    for number in range(ROUNDS):
        start = number * BATCH % ROWS
        keys = range(start, start + BATCH)
        pairs.append((plain.cpu_seconds(name, keys, arguments), atomic.cpu_seconds(name, keys, arguments)))

    plain_us, atomic_us = (statistics.median(column) * 1e6 for column in zip(*pairs))
    ratio = statistics.median(after / before for before, after in pairs)
    goal = f"at most {GOAL}" if name in WITH_GOAL else "none"
    print(f"| {text} | {plain_us:.1f} | {atomic_us:.1f} | {ratio:.2f} | {goal} |", flush=True)


def measure() -> None:
    plain, atomic = Replica(Shop), Replica(AtomicShop)
    print("\natomic classes, next to explicit assignments\n")
    print("| a command that | CPU us, explicit | CPU us, atomic | ratio | goal |\n|---|---|---|---|---|")
    for name, (text, arguments) in (WITH_GOAL | UNCHANGED_CODE).items():
        compare(plain, atomic, name, text, arguments)

    ours, theirs = atomic.machine.state, plain.machine.state
    if any(getattr(ours, name) != getattr(theirs, name) for name in Shop.__annotations__):
        raise SystemExit("bench: the atomic class has another state than the plain one, so its figures do not count")


if __name__ == "__main__":
    measure()
