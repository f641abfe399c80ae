"""The state of a class that is made of parts: its definition, its snapshots, and its versions."""

from __future__ import annotations

import asyncio
import dataclasses
import decimal
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest
from cluster import free_addrs, one_node, quick_config
from deploys import switched
from msgspec import msgpack
from parts import Lock, Shelf, Shop

from raftify_ffi import (
    Applied,
    ApplyError,
    InvalidConfig,
    Raft,
    RaftServiceClient,
    Refused,
    Replicated,
    SnapshotFailed,
    command,
    query,
)
from raftify_ffi._replicated.codec.validation import contents
from raftify_ffi._replicated.machine import Machine
from raftify_ffi._replicated.replicated import interface_of
from raftify_ffi._replicated.snapshot import rows
from raftify_ffi._replicated.snapshot.chunks import BATCH_OBJECTS
from raftify_ffi._replicated.snapshot.columns import Columns
from raftify_ffi._replicated.snapshot.parts import PartValues
from raftify_ffi._replicated.snapshot.read_back import ReadBack
from raftify_ffi.testing._states import state_of_object


class Log:
    """Applies commands as a node does."""

    def __init__(self, state: Replicated) -> None:
        self.machine = Machine(state)
        self.index = 1
        self._apply(self.machine.first)

    def _apply(self, entry: bytes) -> bytes:
        self.index += 1
        return self.machine.apply(entry, Applied(self.index, 1, float(self.index)))

    def call(self, method: Any, *path: object, **arguments: object) -> Any:
        return msgpack.decode(self._apply(msgpack.encode([method.owner.__name__, 1, method.name, arguments, path])))

    async def snapshot(self) -> list[bytes]:
        return [piece async for piece in cast("AsyncIterator[bytes]", await self.machine.snapshot())]


async def test_a_snapshot_brings_back_parts_of_every_depth() -> None:
    log = Log(Shop())

    async def taken() -> tuple[bytes, Any]:
        return b"".join(await log.snapshot()), state_of_object(cast("Any", log.machine.state))

    snapshots = [await taken()]
    for number in range(300):
        log.call(Shelf.put, "shelves", number % 7, item=str(number))
        log.call(Lock.claim, "shelves", number % 7, "locks", (number, -number), owner="ann", ttl=5.0)
        log.call(Lock.claim, "locks", f"lock{number % 90}", owner=str(number), ttl=1e6)
        if number % 50 == 0:
            snapshots.append(await taken())
    log.call(Lock.claim, "shelves", 9, "door", owner="ann", ttl=5.0)
    for data, state in (*snapshots, await taken()):
        other = Machine(Shop())
        other.restore(data)
        # The bytes may differ: a piece holds as much as this machine can write at a time.
        assert state_of_object(cast("Any", other.state)) == state
    shop = cast("Shop", other.state)
    assert shop.shelves[1].locks[1, -1].raft is shop.till.raft is shop.raft


async def test_a_snapshot_with_parts_is_of_one_moment_while_commands_go_on() -> None:
    log = Log(Shop())
    for number in range(3000):
        log.call(Lock.claim, "locks", str(number), owner="ann", ttl=1e6)
        log.call(Shelf.put, "shelves", 1, item=str(number))
    then = state_of_object(cast("Any", log.machine.state))
    chunks = []
    async for piece in cast("AsyncIterator[bytes]", await log.machine.snapshot()):
        chunks.append(piece)
        log.call(Lock.release, "locks", str(len(chunks)), owner="ann")
        log.call(Lock.claim, "locks", str(len(chunks) + 500), owner="bob", ttl=1e6)
        log.call(Shelf.put, "shelves", 1, item="later")
    assert len(chunks) > 10
    other = Machine(Shop())
    other.restore(b"".join(chunks))
    assert state_of_object(cast("Any", other.state)) == then


async def test_a_state_that_lacks_a_field_of_a_part_is_not_taken() -> None:
    log = Log(Shop())
    log.call(Shelf.put, "shelves", 1, item="tea")
    log.call(Lock.claim, "locks", "a", owner="ann", ttl=5.0)
    log.call(Shelf.put, "shelves", 2, item="milk")
    pieces = await log.snapshot()
    for left_out in range(1, len(pieces)):
        if pieces[left_out].endswith(b"\x80"):
            continue  # that no account has an owner is said by their balances, too
        other = Machine(Shop())
        with pytest.raises(ValueError, match="is incomplete"):
            other.restore(b"".join(pieces[:left_out] + pieces[left_out + 1 :]))
        assert not other.begun.is_set()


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
            await raft.within(60.0).call(Store.fill, first, 10_000, 1)
        for first in range(0, 100_000, 50_000):
            await raft.within(60.0).call(Store.note, first, 50_000)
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


def test_what_cannot_be_a_part_is_refused_when_the_class_is_defined() -> None:
    class Newer(Replicated, version=2):
        value: int

    class Empty(Replicated): ...

    @dataclasses.dataclass(slots=True)
    class Slotted(Replicated):
        value: int = 0

    def defined(annotation: Any) -> type[Replicated]:
        return type("Odd", (Replicated,), {"__annotations__": {"field": annotation}})

    for annotation, said in (
        (list[Lock], "Lock derives from Replicated, so it can only be .* `many: dict"),
        (Lock | None, "Lock derives from Replicated"),
        (dict[str, dict[str, Lock]], "Lock derives from Replicated"),
        (dict[Lock, int], "Lock derives from Replicated"),
        (Replicated, "define a subclass"),
        (dict[float, Lock], "key of a part cannot be a float"),
        (dict[tuple[int, decimal.Decimal], Lock], "key of a part cannot be a float or a Decimal"),
        (Newer, "a part uses the version of its enclosing class; remove version="),
        (Empty, "at least one field, but Empty has none"),
        (Slotted, "Slotted uses __slots__"),
    ):
        with pytest.raises(TypeError, match=said):
            interface_of(defined(annotation))

    with pytest.raises(TypeError, match=r"Taking\.take: lock: Lock derives from Replicated"):

        class Taking(Replicated):
            @command
            def take(self, lock: Lock) -> None: ...


class Chain(Replicated):
    below: dict[str, Chain]

    def __init__(self) -> None:
        self.below = {}


def test_a_class_that_is_a_part_of_itself_is_refused() -> None:
    with pytest.raises(TypeError, match="Chain contains itself as a part"):
        Machine(Chain())


class Stray(Replicated):
    value: int

    def __init__(self, value: int = 0) -> None:
        self.value = value

    @command
    def set(self, what: str) -> None:
        if what == "stray":
            self.cache = 5
        if what == "ours":
            self.raft = 5  # type: ignore[misc,assignment]
        if what == "type":
            self.value = 5.0  # type: ignore[assignment]
        if what == "right":
            self.value = 7

    @query
    def get(self) -> int:
        return self.value


class Strays(Replicated):
    one: Stray
    many: dict[str, Stray]

    def __init__(self) -> None:
        self.one, self.many = Stray(), {}

    @command
    def put(self, what: str) -> None:
        if what == "other":
            self.many["a"] = Lock()  # type: ignore[assignment]
        if what == "none":
            self.one = None  # type: ignore[assignment]
        if what == "right":
            self.one, self.many = Stray(), {}


async def test_a_mistake_in_a_part_is_an_outcome_and_cuts_no_log(tmp_path: Path) -> None:
    async with one_node(tmp_path, Strays()) as raft:
        for what, said in (
            ("stray", r"Stray\.cache is set but not declared; add `cache: <type>` to Stray"),
            ("ours", "AttributeError"),
        ):
            for place in (raft.at("one"), raft.at("many", "a")):
                with pytest.raises(ApplyError, match=said):
                    await place.call(Stray.set, what)
        assert await raft.read(lambda store: store.many) == {}
        for method, place, what, said in (
            (Stray.set, raft.at("one"), "type", r"Strays\.one\.value holds a value that is not a valid int"),
            (
                Stray.set,
                raft.at("many", "a"),
                "type",
                r"Strays\.many\.value holds a value that is not a valid dict\[str, int\]",
            ),
            (Strays.put, raft, "other", r"Strays\.many holds Lock, but is declared as dict\[str, Stray\]"),
            (Strays.put, raft, "none", r"Strays\.one holds NoneType, but is declared as Stray"),
        ):
            await cast("Any", place).call(method, what)
            with pytest.raises(SnapshotFailed, match=said):
                await raft.snapshot()
            if method is Strays.put:
                with pytest.raises(ApplyError, match=said):
                    await raft.at("one" if what == "none" else "many", *["a"][: what == "other"]).call(
                        Stray.set, "right"
                    )
            await raft.call(Strays.put, "right")
            await raft.snapshot()
    wrong = Strays()
    wrong.one = Lock()  # type: ignore[assignment]
    with pytest.raises(InvalidConfig, match=r"Strays\.one holds Lock"):
        Raft.build(1, "127.0.0.1:1", wrong)


# ---- versions --------------------------------------------------------------------------------------------------------------------------


class TicketV1(Replicated, name="Ticket"):
    owner: str

    def __init__(self) -> None:
        self.owner = ""

    @command
    def take(self, owner: str) -> str:
        self.owner = owner
        return self.owner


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


class HallV1(Replicated, name="Hall"):
    tickets: dict[str, TicketV1]
    first: TicketV1

    def __init__(self) -> None:
        self.tickets, self.first = {}, TicketV1()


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
            self.tickets, self.first = old.tickets, Ticket()  # type: ignore[assignment]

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


def test_a_command_of_a_part_keeps_its_arguments_under_its_name() -> None:
    class Changed(Replicated, name="Ticket"):
        owner: str

        @command
        def take(self, owner: str, price: int) -> str:
            return owner

    with pytest.raises(TypeError, match=r"Changed\.take has the same name in the log as TicketV1\.take, but different"):

        class Hall(Replicated, version=2, before=HallV1):
            tickets: dict[str, Changed]
            first: Changed


def test_a_part_may_stand_in_classes_of_several_versions() -> None:
    """The versions that brought commands of the part need not be those of every class around it."""

    class Many(Replicated):
        value: int

        def __init__(self) -> None:
            self.value = 0

        @command(since=2)
        def two(self) -> None: ...

        @command(since=4)
        def four(self) -> None: ...

    def around(version: int) -> dict[int, set[str]]:
        class Around(Replicated, version=version):
            many: Many

            def __init__(self) -> None:
                self.many = Many()

        return {number: set(one.part_commands) for number, one in Machine(Around()).interfaces.items()}

    assert around(1) == {1: set()}
    assert around(2) == {1: set(), 2: {"many.two"}}
    assert around(3) == {3: {"many.two"}}
    assert around(4) == {3: {"many.two"}, 4: {"many.two", "many.four"}}
