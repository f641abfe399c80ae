"""Snapshots of state machines that are classes: of one moment, made in pieces while the program goes on."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest
from cluster import one_node, quick_config
from msgspec import msgpack
from snapshot_steps import Steps

from raftify_ffi import Applied, Raft, Replicated, command, query
from raftify_ffi._replicated.machine import Machine


@dataclasses.dataclass
class Owner:
    name: str
    seen: int = 0


class Many(Replicated):
    """A little of everything that is written in pieces, and what is not."""

    numbers: dict[int, int]
    owners: dict[str, Owner]
    tags: set[str]
    history: list[int]
    groups: list[list[int]]
    last: tuple[int, ...] | None
    one: Owner
    empty: dict[str, int]

    def __init__(self) -> None:
        self.numbers = {}
        self.owners = {}
        self.tags = set()
        self.history = []
        self.groups = []
        self.last = None
        self.one = Owner("one")
        self.empty = {}

    @command
    def change(self, first: int, count: int) -> None:
        """Everything that is there, and something new."""
        for number in range(first, first + count):
            self.numbers[number] = self.numbers.get(number, 0) + 1
            self.owners.setdefault(str(number % 5000), Owner("a")).seen += 1
            self.tags ^= {str(number)}
            self.history.append(number)
            self.groups[-1:] = [[*(self.groups or [[]])[-1][:5], number], []]
        self.last = (*(self.last or ())[-3:], count)
        self.one.seen += 1

    @query
    def text(self) -> str:
        return repr({**vars(self), "raft": None, "tags": sorted(self.tags)})


class Log:
    """Applies commands as a node does."""

    def __init__(self) -> None:
        self.machine = Machine(Many())
        self.index = 1
        self.apply(self.machine.first)

    def apply(self, entry: bytes) -> None:
        self.index += 1
        self.machine.apply(entry, Applied(self.index, 1, float(self.index)))

    def change(self, first: int, count: int) -> None:
        self.apply(msgpack.encode(["Many", 1, "change", {"first": first, "count": count}]))

    def text(self) -> str:
        return cast("Many", self.machine.state).text()


async def test_a_snapshot_is_of_one_moment_while_commands_go_on() -> None:
    log = Log()
    log.change(0, 60_000)
    then, place = log.text(), (log.index, float(log.index))
    pieces = cast("AsyncIterator[bytes]", await log.machine.snapshot())
    chunks = []
    async for piece in pieces:
        chunks.append(piece)
        log.change(len(chunks) * 100, 500)
    assert len(chunks) > 8 and log.text() != then

    async def cut() -> AsyncIterator[bytes]:
        whole = b"".join(chunks)
        for start in range(0, len(whole), 100_003):
            yield whole[start : start + 100_003]

    other = Machine(Many())
    await other.restore_chunks(cut())
    assert cast("Many", other.state).text() == then
    assert (other.state.raft.index, other.state.raft.now) == place


async def test_a_snapshot_brings_back_integers_of_any_size() -> None:
    log = Log()
    state, numbers = cast("Many", log.machine.state), {0: 2**64, 1: -(10**4000), 2: 5}
    state.numbers, state.history = dict(numbers), list(numbers.values())
    whole = b"".join([piece async for piece in cast("AsyncIterator[bytes]", await log.machine.snapshot())])
    other = Machine(Many())
    other.restore(whole)
    assert (vars(other.state)["numbers"], vars(other.state)["history"]) == (numbers, list(numbers.values()))


async def test_a_snapshot_that_was_cut_short_is_not_taken_for_a_state() -> None:
    log = Log()
    log.change(0, 10)
    whole = b"".join([piece async for piece in cast("AsyncIterator[bytes]", await log.machine.snapshot())])
    for size in range(1, len(whole), 7):
        other = Machine(Many())
        with pytest.raises(Exception, match="is incomplete"):
            other.restore(whole[:size])
        assert not other.begun.is_set()


class Accounts(Replicated):
    balance: dict[str, int]

    def __init__(self) -> None:
        self.balance = {}

    @command
    def open(self, first: int, count: int) -> int:
        self.balance.update((f"user{number}", number) for number in range(first, first + count))
        return len(self.balance)

    @command
    def deposit(self, who: str, amount: int) -> int:
        self.balance[who] += amount
        return self.balance[who]


@pytest.mark.hangs_after(600)
async def test_a_snapshot_of_1500000_keys_lets_the_loop_and_commands_go_on(tmp_path: Path) -> None:
    async with one_node(tmp_path, Accounts(), snapshot_entries=0, snapshot_bytes=0) as raft:
        for first in range(0, 1_500_000, 50_000):
            await raft.within(60.0).call(Accounts.open, first, 50_000)
        steps, answers, taken = Steps(), [], None

        async def work() -> None:
            while taken is None:
                answers.append(await raft.within(60.0).call(Accounts.deposit, "user5", 1))

        working, watching = asyncio.ensure_future(work()), asyncio.ensure_future(steps.watch())
        taken = await raft.snapshot()
        watching.cancel()
        await asyncio.wait([working, watching])
        assert taken.size > 20_000_000
        # All of it in one go takes a second. The promise is 50 ms.
        assert steps.longest < 0.05, steps.longest
        assert len(answers) > 10 and answers == list(range(6, 6 + len(answers)))
        total = sum(raft.store.balance.values())
    again: Any = Raft.build(1, raft.addr, Accounts(), quick_config(tmp_path))
    async with again:
        assert await again.read(lambda store: sum(store.balance.values())) == total
