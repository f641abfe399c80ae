"""The state of a class that is made of parts: its definition, its snapshots, and its versions."""

import dataclasses
import decimal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import pytest
from msgspec import msgpack

from raftify_ffi import (
    Applied,
    ApplyError,
    InvalidConfig,
    Raft,
    Replicated,
    SnapshotFailed,
    command,
    query,
)
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi.testing._states import state_of_object
from support.harness import one_node
from support.replicated.objects_part_states import HallV1
from support.state_machines.classes_with_parts import Lock, Shelf, Shop


class Log:
    """Applies commands as a node does."""

    def __init__(self, state: Replicated) -> None:
        self.machine = DeterministicMachine(state)
        self.index = 1
        self._apply(self.machine.bootstrap.entry)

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
        other = DeterministicMachine(Shop())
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
    other = DeterministicMachine(Shop())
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
        other = DeterministicMachine(Shop())
        with pytest.raises(ValueError, match="is incomplete"):
            other.restore(b"".join(pieces[:left_out] + pieces[left_out + 1 :]))
        assert not other.bootstrap.begun.is_set()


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
        DeterministicMachine(Chain())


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

        return {number: set(one.part_commands) for number, one in DeterministicMachine(Around()).interfaces.items()}

    assert around(1) == {1: set()}
    assert around(2) == {1: set(), 2: {"many.two"}}
    assert around(3) == {3: {"many.two"}}
    assert around(4) == {3: {"many.two"}, 4: {"many.two", "many.four"}}
