"""Snapshots of state machines that are classes: of one moment, made in pieces while the program goes on."""

import dataclasses
from collections.abc import AsyncIterator
from typing import cast

import pytest
from msgspec import msgpack

from raftify_ffi import Applied, Replicated, command, query
from raftify_ffi._deterministic.machine import DeterministicMachine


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
        self.machine = DeterministicMachine(Many())
        self.index = 1
        self.apply(self.machine.bootstrap.entry)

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

    other = DeterministicMachine(Many())
    await other.restore_chunks(cut())
    assert cast("Many", other.state).text() == then
    assert (other.state.raft.index, other.state.raft.now) == place


async def test_a_snapshot_brings_back_integers_of_any_size() -> None:
    log = Log()
    state, numbers = cast("Many", log.machine.state), {0: 2**64, 1: -(10**4000), 2: 5}
    state.numbers, state.history = dict(numbers), list(numbers.values())
    whole = b"".join([piece async for piece in cast("AsyncIterator[bytes]", await log.machine.snapshot())])
    other = DeterministicMachine(Many())
    other.restore(whole)
    assert (vars(other.state)["numbers"], vars(other.state)["history"]) == (numbers, list(numbers.values()))


async def test_a_snapshot_that_was_cut_short_is_not_taken_for_a_state() -> None:
    log = Log()
    log.change(0, 10)
    whole = b"".join([piece async for piece in cast("AsyncIterator[bytes]", await log.machine.snapshot())])
    for size in range(1, len(whole), 7):
        other = DeterministicMachine(Many())
        with pytest.raises(Exception, match="is incomplete"):
            other.restore(whole[:size])
        assert not other.bootstrap.begun.is_set()
