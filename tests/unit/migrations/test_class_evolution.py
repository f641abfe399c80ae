"""Fields, arguments and methods that are added with `Since` and `since=`."""

import random
import sys
import types
from collections import Counter
from dataclasses import dataclass, field
from typing import Annotated, Any, NamedTuple, TypedDict

import msgspec
import pytest

from raftify_ffi import Raft, Refused, Replicated, Since, command
from raftify_ffi._calls.calls import Path as PartPath
from raftify_ffi._calls.calls import beginning_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.class_evolution import Old, OldNote
from support.replicated.replica import Replica

#: For each kind of edit, the text that it adds at each place of the program. `#` stands for its version.
EDITS = {
    "field": {"shop": "n#: Annotated[int, Since(#)] = 0", "body": "self.n# += 1"},
    "part field": {"shelf": "n#: Annotated[list[int], Since(#)] = []", "body": "self.shelves[key].n#.append(1)"},
    "record field": {"order": "n#: Annotated[int, Since(#)] = 0", "body": "self.orders[key][0].n# += 1"},
    "argument": {"arguments": ", n#: Annotated[int, Since(#)] = 0", "body": "self.total += n#"},
    "part argument": {"part_arguments": ", n#: Annotated[int, Since(#)] = 0", "part_body": "self.size += n#"},
    "part": {"shop": "n#: Annotated[Shelf, Since(#)]", "body": "self.n#.put()"},
    "command": {"shop": "@command(since=#)\n    def n#(self) -> None: ..."},
}
PROGRAM = """
from dataclasses import dataclass
from typing import Annotated
from raftify_ffi import Replicated, Since, command

@dataclass(slots={slots})
class Order:
    amount: int
    {order}

class Shelf(Replicated):
    size: int
    {shelf}
    def __init__(self): self.size = 0
    @command
    def put(self{part_arguments}) -> int:
        {part_body}
        self.size += 1
        return self.size

class Shop(Replicated, version={version}):
    total: int
    orders: dict[str, list[Order | None]]
    shelves: dict[str, Shelf]
    def __init__(self): self.total, self.orders, self.shelves = 0, {{}}, {{}}
    {shop}
    @command
    def add(self, key: str, order: Order{arguments}) -> tuple[int, Order]:
        self.orders.setdefault(key, [order, None])
        self.shelves.setdefault(key, Shelf())
        self.total += order.amount
        {body}
        return self.total, self.orders[key][0]
"""
SEPARATORS = {"arguments": "", "part_arguments": "", "body": "\n        ", "part_body": "\n        "}


def program(edits: list[str], slots: bool, monkeypatch: pytest.MonkeyPatch) -> Any:
    places = {
        place: SEPARATORS.get(place, "\n    ").join(
            EDITS[edit][place].replace("#", str(version))
            for version, edit in enumerate(edits, start=2)
            if place in EDITS[edit]
        )
        for place in ("order", "shelf", "shop", *SEPARATORS)
    }
    module = types.ModuleType(f"shop_{len(edits)}")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(PROGRAM.format(version=len(edits) + 1, slots=slots, **places), vars(module))
    return module


@pytest.mark.parametrize("seed", range(8))
async def test_any_sequence_of_additions_matches_a_model(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Three nodes are upgraded, rolled back and restarted at random, while clients of all releases call them."""
    rng = random.Random(seed)
    edits = rng.choices(list(EDITS), k=4)
    slots = rng.random() < 0.5
    releases = {version: program(edits[: version - 1], slots, monkeypatch) for version in range(1, 6)}
    nodes = [Replica(releases[1].Shop, format=rng.choice([1, 2]) if seed % 2 else 2, legacy=seed % 3 == 0)]
    nodes += [Replica(releases[1].Shop, format=nodes[0].format, legacy=seed % 3 == 0) for _ in range(2)]
    first = await nodes[0].snapshot()
    log: list[bytes | int] = []
    snapshots = [(0, first)]
    active, total = 1, 0
    sizes: Counter[str] = Counter()
    #: The number of `add` calls that each version has counted, by key.
    counted: dict[int, Counter[str]] = {version: Counter() for version in range(2, 6)}

    async def apply(node: Replica, entry: bytes | int) -> bytes | None:
        return await node.upgrade(entry) if isinstance(entry, int) else node.apply(entry)  # type: ignore[func-returns-value]

    async def commit(entry: bytes | int) -> Any:
        log.append(entry)
        (result,) = {await apply(node, entry) for node in nodes}
        return result

    async def restart(node: Replica, release: int) -> None:
        position, snapshot = rng.choice(snapshots)
        node.machine, node._index = DeterministicMachine(releases[release].Shop()), position + 1
        node.machine.restore(snapshot)
        for entry in log[position:]:
            await apply(node, entry)

    for _ in range(90):
        step, key, client = rng.random(), rng.choice("ab"), releases[rng.randint(1, 5)]
        if step < 0.2:
            await restart(rng.choice(nodes), rng.randint(active, 5))
        elif step < 0.3:
            (snapshot,) = {await node.snapshot() for node in nodes}
            snapshots.append((len(log), snapshot))
        elif step < 0.36 and active < 5:
            active += 1
            for node in nodes:
                if max(node.machine.interfaces) < active:
                    await restart(node, rng.randint(active, 5))
            await commit(active)
        else:
            signature = signature_of(client.Shelf.put if step < 0.55 else client.Shop.add)
            named = {name: rng.choice([0, 0, 7]) for name in signature.parameters if name.startswith("n")}
            arguments = () if step < 0.55 else (key, client.Order(3))
            version, data = signature.write_oldest(arguments, named, 1)
            assert version == max([1, *(int(name[1:]) for name, value in named.items() if value)])
            if step < 0.55:
                entry = beginning_of("Shelf", version, "put") + data + PartPath(("shelves", key)).data
            else:
                entry = nodes[0].machine.interface.beginning("add", version) + data
            if version > active:
                with pytest.raises(Refused, match="raftify_cli version set"):
                    Replica.apply(await _copy(nodes[0]), entry)
            elif step < 0.55:
                sizes[key] += 1 + sum(named.values())
                assert signature.result(await commit(entry)) == sizes[key]
            else:
                total += 3 + sum(named.values())
                for version in range(2, active + 1):
                    counted[version][key] += 1
                assert signature.result(await commit(entry))[0] == total
    for node in nodes:
        shop = node.state
        for version, edit in enumerate(edits[: max(node.machine.interfaces) - 1], start=2):
            name, counts = f"n{version}", counted[version]
            if edit in ("field", "part"):
                value = getattr(shop, name)
                assert getattr(value, "size", value) == counts.total()
            elif edit == "part field":
                assert +Counter({key: len(getattr(one, name)) for key, one in shop.shelves.items()}) == counts
            elif edit == "record field":
                assert +Counter({key: getattr(one[0], name) for key, one in shop.orders.items()}) == counts


async def _copy(node: Replica) -> Replica:
    copy = Replica(type(node.state), format=node.format)
    copy.machine.restore(await node.snapshot())
    return copy


async def test_additions_follow_a_migration_and_their_markers_can_be_removed() -> None:
    class Second(Old, name="Notes", version=2, before=Old): ...

    class Third(Old, name="Notes", version=3, before=Old):
        size: Annotated[int, Since(3)] = 5

        @command
        def write(self, note: OldNote, copies: Annotated[int, Since(3)] = 2) -> int:
            self.size += copies
            return self.size

    class Plain(Old, name="Notes", version=3):
        size: int

        def __init__(self) -> None:
            self.notes, self.size = [], 0

        @command
        def write(self, note: OldNote, copies: int = 100) -> int:
            self.size += copies
            return self.size

    node = Replica(Old)
    old_call = node.machine.interface.beginning("write") + signature_of(Old.write).write((OldNote("a"),), {})
    for version, cls in enumerate((Second, Third), start=2):
        node._make = cls
        await node.restart()
        await node.upgrade(version)
    assert node.apply(old_call) == b"\x07"
    node._make = Plain
    await node.restart()
    assert node.apply(old_call) == b"\x09", "the default of the activation, as on nodes that still have the marker"


async def test_the_default_of_an_added_field_has_the_fields_of_later_versions() -> None:
    class Nested(Replicated, version=3):
        notes: list[Outer]

        def __init__(self) -> None:
            self.notes = []

        @command
        def write(self) -> None:
            self.notes.append(Outer(Inner(1)))

    class First(Replicated, name="Nested"):
        notes: list[Empty]

        def __init__(self) -> None:
            self.notes = []

        @command
        def write(self) -> None: ...

    node = Replica(First)
    node._make = Nested
    await node.restart()
    node.call(Nested.write)
    await node.restart()
    node.call(Nested.write)
    assert node.state.notes == [Outer(Inner(0))] * 2


@dataclass
class Empty: ...


@dataclass(frozen=True, slots=True)
class Inner:
    size: Annotated[int, Since(3)] = 0


@dataclass
class Outer:
    inner: Annotated[Inner, Since(2)] = Inner()


class Pair(NamedTuple):
    left: Annotated[int, Since(2)] = 0
    right: int = 0


class Required(TypedDict):
    key: Annotated[int, Since(2)]


class Closed(msgspec.Struct, forbid_unknown_fields=True):
    size: Annotated[int, Since(2)] = 0


@dataclass(frozen=True)
class Key:
    part: Annotated[int, Since(2)] = 0


@dataclass
class Random:
    number: Annotated[float, Since(2)] = field(default_factory=random.random)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("x: Annotated[int, Since(2)]", r"needs a default.*Since\(2\)\] = "),
        ("x: Annotated[int, Since(2)] = 'a'", "does not match the type"),
        ("x: Annotated[int, Since(3)] = 0", r"A\.x is marked with version 3.*version=3"),
        ("x: Annotated[int, Since(2)] | None = None", "must wrap the whole type"),
        ("x: Annotated[int, Since(1)] = 0", "at least 2"),
        ("x: list[Pair]", r"Pair\.right follows.*at the end"),
        ("x: list[Required]", "make it optional.*NotRequired"),
        ("x: list[Closed]", "forbid_unknown_fields"),
        ("x: set[Key]", "set member or a dict key"),
        ("x: list[Random]", "same on every node"),
        ("@command\n def f(self, x: Annotated[int, Since(2)]) -> None: ...", "needs a default"),
    ],
)
def test_a_wrong_marker_is_rejected_with_the_fix(line: str, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        exec(f"class A(Replicated, version=2):\n {line}\nRaft.build(1, 'a:1', A())", {**globals(), "Raft": Raft})
