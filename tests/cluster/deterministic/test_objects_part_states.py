"""The state of a class that is made of parts: its definition, its snapshots, and its versions."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    ApplyError,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    command,
)
from raftify_ffi._classes.snapshot import framing
from raftify_ffi._classes.snapshot.chunks import BATCH_OBJECTS
from raftify_ffi._classes.snapshot.columns import Columns
from raftify_ffi._classes.snapshot.parts import PartValues
from raftify_ffi._classes.snapshot.read_back import ReadBack
from raftify_ffi._deterministic.snapshots import serialized_state as rows
from raftify_ffi._values.codec.validation import contents
from raftify_ffi.testing._states import state_of_object
from support.faults.rolling_deploys import switched
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT
from support.replicated.objects_part_states import HallV1, TicketV1


class Item(Replicated):
    count: int
    notes: dict[int, int]

    def __init__(self) -> None:
        self.count, self.notes = 0, {}

    @command
    def add(self, count: int) -> int:
        self.count += count
        return self.count


class Store(Replicated):
    items: dict[int, Item]

    def __init__(self) -> None:
        self.items = {}

    @command
    def fill(self, first: int, count: int, notes: int) -> None:
        for number in range(first, first + count):
            self.items[number] = item = Item()
            item.notes = dict.fromkeys(range(notes), number)

    @command
    def note(self, first: int, count: int) -> None:
        self.items[0].notes.update((number, number) for number in range(first, first + count))


class WorkClock:
    """A clock that advances by a microsecond for each object that a snapshot reads, copies or encodes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.objects = self.most_in_a_turn = 0
        self._patch = monkeypatch.setattr
        self._patch(rows, "time", self)
        self._patch(framing, "time", self)
        self._count(PartValues, "_values_of", lambda _, parts: len(parts))
        self._count(Columns, "_scalars", lambda _, kind, values, path: len(values))
        self._count(ReadBack, "encode", lambda _, field, codec, value, check: sum(len(o) for _, o in contents(value)))

    def _count(self, owner: type, name: str, objects: Callable[..., int]) -> None:
        original = getattr(owner, name)

        def counted(*arguments: Any) -> Any:
            self.objects += objects(*arguments)
            return original(*arguments)

        self._patch(owner, name, counted)

    def monotonic(self) -> float:
        return self.objects / 1e6

    async def watch(self, work: Awaitable[object]) -> None:
        task = asyncio.ensure_future(work)
        while not task.done():
            before = self.objects
            await asyncio.sleep(0)
            self.most_in_a_turn = max(self.most_in_a_turn, self.objects - before)
        await task


@pytest.mark.hangs_after(600)
async def test_many_parts_and_a_large_one_let_the_loop_go_on(tmp_path: Path) -> None:
    async with one_node(tmp_path, Store(), snapshot_entries=0, snapshot_bytes=0) as raft:
        for first in range(0, 30_000, 10_000):
            await raft.within(TIMEOUT).call(Store.fill, first, 10_000, 1)
        for first in range(0, 100_000, 50_000):
            await raft.within(TIMEOUT).call(Store.note, first, 50_000)
        with pytest.MonkeyPatch.context() as monkeypatch:
            clock = WorkClock(monkeypatch)
            await clock.watch(raft.snapshot())
        assert clock.objects > 500_000, "the clock saw the work"
        # A turn ends with the first step after 4 ms. A step reads, copies and encodes at most one batch.
        assert clock.most_in_a_turn <= 4000 + 3 * BATCH_OBJECTS
        expected = state_of_object(raft.store)
        addr = raft.addr
    async with Raft.build(1, addr, Store(), quick_config(tmp_path)) as raft:
        assert await raft.at("items", 5).call(Item.add, 1) == 1
        raft.store.items[5].count = 0
        assert state_of_object(raft.store) == expected


class Ticket(Replicated):
    """The same fields and commands, and one more."""

    owner: str

    def __init__(self) -> None:
        self.owner = ""

    @command
    def take(self, owner: str) -> str:
        self.owner = owner.upper()
        return self.owner

    @command(since=2)
    def give(self) -> str:
        owner, self.owner = self.owner, ""
        return owner


async def test_a_command_of_a_part_comes_with_a_version_of_the_whole(tmp_path: Path) -> None:
    class First(Replicated, name="Hall"):
        tickets: dict[str, TicketV1]

        def __init__(self) -> None:
            self.tickets = {}

    class Second(Replicated, name="Hall", version=2):
        tickets: dict[str, Ticket]

        def __init__(self) -> None:
            self.tickets = {}

    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, First(), config) as raft:
        assert await raft.at("tickets", "a").call(TicketV1.take, "ann") == "ann"
    async with Raft.build(1, addr, Second(), config) as raft, RaftServiceClient.connect(addr) as client:
        assert await client.at("tickets", "a").call(Ticket.take, "ann") == "ANN"
        for place in (raft.at("tickets", "a"), client.at("tickets", "a")):
            with pytest.raises(Refused, match="version 1") as caught:
                await place.call(Ticket.give)
            assert (caught.value.code, caught.value.committed) == ("raftify.version", False)
        await switched(raft)
        assert await client.at("tickets", "a").call(Ticket.give) == "ANN"
        # Clients of the old program go on.
        assert await client.at("tickets", "a").call(TicketV1.take, "bob") == "BOB"
        assert await raft.at("tickets", "a").call(Ticket.give) == "BOB"


async def test_parts_go_over_to_the_classes_of_the_new_version(tmp_path: Path) -> None:
    class Hall(Replicated, version=2, before=HallV1):
        tickets: dict[str, Ticket]
        first: Ticket

        def __init__(self) -> None:
            self.tickets, self.first = {}, Ticket()

    class Wrong(Replicated, name="Hall", version=2, before=HallV1):
        tickets: dict[str, Ticket]
        first: Ticket

        def __init__(self) -> None:
            self.tickets, self.first = {}, Ticket()

        def upgrade(self, old: HallV1) -> None:
            self.tickets, self.first = dict(old.tickets), Ticket()  # type: ignore[arg-type]

    class Sold(Replicated):
        owner: str
        price: int

        def __init__(self, owner: str = "", price: int = 0) -> None:
            self.owner, self.price = owner, price

        @command
        def take(self, owner: str, price: int) -> str:
            self.owner, self.price = owner, price
            return self.owner

    class Later(Replicated, name="Hall", version=3, before=Hall):
        tickets: dict[str, Sold]

        def __init__(self) -> None:
            self.tickets = {}

        def upgrade(self, old: Hall) -> None:
            self.tickets = {name: Sold(one.owner, self.raft.index) for name, one in old.tickets.items()}

    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=0)
    async with Raft.build(1, addr, HallV1(), config) as raft:
        await raft.at("tickets", "a").call(TicketV1.take, "ann")
        await raft.at("first").call(TicketV1.take, "bob")
    async with Raft.build(1, addr, Wrong(), config) as raft:
        with pytest.raises(ApplyError, match=r"version 1 of Hall stays active: .*tickets holds TicketV1"):
            await switched(raft)
        versions = raft.status.versions
        assert versions is not None
        while raft.status.snapshot_index < versions.since_index:
            await raft.at("tickets", "a").call(TicketV1.take, "ann")
    async with Raft.build(1, addr, Hall(), config) as raft:
        assert await raft.at("tickets", "a").call(Ticket.take, "ann") == "ann", "the old class runs"
        await raft.set_version(2)
        assert await raft.at("tickets", "a").call(Ticket.give) == "ann"
        assert await raft.at("tickets", "a").call(Ticket.take, "cid") == "CID"
        assert await raft.at("first").call(Ticket.give) == "bob"
        assert type(raft.store.first) is Ticket and raft.store.first.raft is raft.store.raft
    async with Raft.build(1, addr, Later(), config) as raft, RaftServiceClient.connect(addr) as client:
        assert await raft.at("tickets", "a").call(Ticket.take, "dora") == "DORA"
        await switched(raft, 3)
        assert await client.at("tickets", "a").call(Sold.take, "eve", 5) == "eve"
        with pytest.raises(Refused, match=r"Hall\.tickets is dict\[str, Sold\], but the command is for Ticket"):
            await client.at("tickets", "a").call(Ticket.take, "fay")
        await raft.snapshot()
    async with Raft.build(1, addr, Later(), config) as raft:
        assert await raft.read(lambda store: vars(store.tickets["a"])["price"]) == 5
