"""`make bench BENCH=--atomic`: the CPU time of a command in an atomic class, next to the same command in another class.

The first table has whole calls on a real node, which is in this process. The second has only the step that applies a log
entry, without the engine and the caller, which add the same time to both classes.
"""

import asyncio
import shutil
import statistics
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Any

from cluster import DATA, free_ports
from orders import ORDER, Order

from raftify_ffi import Config, Raft, Replicated, Table, command
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._model.store import placed
from raftify_ffi._model.store_interface import Batch

GOAL = 1.25
ROWS = 10_000
BATCH = 1000
ROUNDS = 30
INFLIGHT = 250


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


class Node:
    """Makes whole calls on a cluster of one."""

    def __init__(self, cls: type[Shop]) -> None:
        self._cls, self.state = cls, cls()
        config = Config(log_dir=str(DATA / cls.__name__))
        self.raft = Raft.build(1, f"127.0.0.1:{free_ports(1)[0]}", self.state, config)

    async def cpu_seconds(self, name: str, keys: range, arguments: tuple[Any, ...]) -> float:
        """Makes one call for each key, and returns the time of a call in all threads."""
        method = getattr(self._cls, name)

        async def call_in_turn(own_keys: range) -> None:
            for key in own_keys:
                await self.raft.call(method, key, *arguments)

        started = time.process_time()
        await asyncio.gather(*(call_in_turn(keys[first::INFLIGHT]) for first in range(INFLIGHT)))
        return (time.process_time() - started) / len(keys)


class Replica:
    """Applies log entries as a node does, but without one."""

    def __init__(self, cls: type[Shop]) -> None:
        self._cls, self.state = cls, cls()
        self._machine = DeterministicMachine(self.state)
        self._place: Callable[..., Any] = placed(1, False, NEWEST_FORMAT)
        self._machine.apply(self._machine.bootstrap.entry, self._place(1, 1, 0.0))

    async def cpu_seconds(self, name: str, keys: range, arguments: tuple[Any, ...]) -> float:
        """Applies a batch with one call for each key, and returns the time of a call."""
        machine, signature = self._machine, signature_of(getattr(self._cls, name))
        entries = [machine.interface.beginning(name) + signature.write((key, *arguments), {}) for key in keys]
        positions = [self._place(index, 1, 0.0) for index, _ in enumerate(entries, machine.index + 1)]
        apply: Any = machine.begin_batch(Batch.of(*zip(entries, positions)))

        started = time.process_time()
        for entry in entries:
            apply(entry)
        return (time.process_time() - started) / len(entries)


async def compare(title: str, plain: Node | Replica, atomic: Node | Replica) -> None:
    for side in (plain, atomic):
        await side.cpu_seconds("fill", range(ROWS), ())

    print(f"\natomic classes, next to explicit assignments: {title}\n")
    print("| a command that | CPU us, explicit | CPU us, atomic | ratio | goal |\n|---|---|---|---|---|")
    for name, (text, arguments) in (WITH_GOAL | UNCHANGED_CODE).items():
        pairs = []
        for number in range(ROUNDS):
            start = number * BATCH % ROWS
            keys = range(start, start + BATCH)
            pairs.append([await side.cpu_seconds(name, keys, arguments) for side in (plain, atomic)])

        plain_us, atomic_us = (statistics.median(column) * 1e6 for column in zip(*pairs))
        ratio = statistics.median(after / before for before, after in pairs)
        goal = f"at most {GOAL}" if name in WITH_GOAL else "none"
        print(f"| {text} | {plain_us:.1f} | {atomic_us:.1f} | {ratio:.2f} | {goal} |", flush=True)

    if any(getattr(atomic.state, name) != getattr(plain.state, name) for name in Shop.__annotations__):
        raise SystemExit("bench: the atomic class has another state than the plain one, so its figures do not count")


async def compare_on_nodes() -> None:
    async with AsyncExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        plain, atomic = Node(Shop), Node(AtomicShop)
        for node in (plain, atomic):
            await stack.enter_async_context(node.raft)
        await compare(f"whole calls on one node, {INFLIGHT} in flight", plain, atomic)


def measure() -> None:
    asyncio.run(compare_on_nodes())
    asyncio.run(compare("only applying the entry", Replica(Shop), Replica(AtomicShop)))


if __name__ == "__main__":
    measure()
