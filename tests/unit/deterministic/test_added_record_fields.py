"""Fields that are added with `Since` to a NamedTuple, a TypedDict or a Struct."""

import random
import sys
import types
from collections import Counter
from contextlib import suppress
from typing import Any

import pytest

from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._classes.snapshot import chunks as snapshot_chunks
from support.replicated.digest_passes import differences
from support.replicated.replica import Replica

PROGRAM = """
from dataclasses import dataclass
from typing import Annotated, NamedTuple
import msgspec
from typing import NotRequired, TypedDict
from raftify_ffi import Replicated, Since, command

class Item({base}):
    size: int
    history: list[int]
{fields}

@dataclass(frozen=True)
class Box:
    items: tuple[Item | None, ...]

class Shop(Replicated, version={version}):
    boxes: dict[str, Box]
    def __init__(self): self.boxes = {{}}
    @command
    def count(self, key: str, item: Item) -> Item:
        if key in self.boxes:
            item = self.boxes[key].items[1]
{updates}
        self.boxes[key] = Box((None, item))
        return item
"""
_FIELD = "n#: Annotated[int, Since(#)] = 0"
_REPLACE = "item = msgspec.structs.replace(item, n#=item.n# + 1)"
#: For each kind of record: its base, the declaration of a field, and a statement that increments it.
KINDS = {
    "NamedTuple": ("NamedTuple", _FIELD, "item = item._replace(n#=item.n# + 1)"),
    "TypedDict": ("TypedDict", "n#: NotRequired[Annotated[int, Since(#)]]", "item['n#'] = item.get('n#', 0) + 1"),
    "Struct": ("msgspec.Struct, rename='upper'", _FIELD, "item.n# += 1"),
    "frozen Struct": ("msgspec.Struct, frozen=True, tag=True", _FIELD, _REPLACE),
    "array Struct": ("msgspec.Struct, array_like=True, tag=7", _FIELD, _REPLACE),
}
NEWEST = 3


def program(kind: str, version: int, monkeypatch: pytest.MonkeyPatch) -> Any:
    base, field, update = KINDS[kind]
    added = list(map(str, range(2, version + 1)))
    fields = "\n".join(f"    {field.replace('#', one)}" for one in added)
    updates = "\n".join(f"        {update.replace('#', one)}" for one in added)
    module = types.ModuleType(f"shop_{version}")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(PROGRAM.format(base=base, fields=fields, updates=updates, version=version), vars(module))
    return module


def field_of(item: Any, name: str) -> Any:
    return item.get(name, 0) if isinstance(item, dict) else getattr(item, name)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", KINDS)
async def test_upgrades_rollbacks_and_clients_of_any_version_match_a_model(
    kind: str, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    if seed % 2:  # records are taken apart
        monkeypatch.setattr(snapshot_chunks, "BATCH_OBJECTS", 8)
    releases = {version: program(kind, version, monkeypatch) for version in range(1, NEWEST + 1)}
    nodes = [Replica(releases[1].Shop) for _ in releases]
    counted: dict[int, Counter[str]] = {version: Counter() for version in releases}

    async def restart(node: Replica, release: int) -> None:
        node._make = releases[release].Shop
        await node.restart()

    for active in releases:
        for node, release in zip(nodes, releases):
            if max(node.machine.interfaces) < max(active, release):
                await restart(node, max(active, release))
            if active > 1:
                await node.upgrade(active)
        for _ in range(12):
            if rng.random() < 0.2:
                await restart(rng.choice(nodes[:2]), rng.randint(active, NEWEST))
            key, client = rng.choice("abc"[:active]), rng.choice(list(releases))
            signature = signature_of(releases[client].Shop.count)
            item = releases[client].Item(size=5, history=list(range(10)))
            version, data = signature.write_oldest((key, item), {}, 1)
            assert version == 1
            (result,) = {node.apply(node.machine.interface.beginning("count", 1) + data) for node in nodes}
            assert field_of(signature.result(result), "size") == 5
            for version in range(2, active + 1):
                counted[version][key] += 1
                if version <= client:
                    assert field_of(signature.result(result), f"n{version}") == counted[version][key]
        assert len({await node.snapshot() for node in nodes}) == 1
        with suppress(RuntimeError if kind == "TypedDict" and active < NEWEST else ()):  # type: ignore[arg-type]
            assert await differences(*(node.machine.digest for node in nodes)) == []


@pytest.mark.parametrize("kind", KINDS)
def test_a_call_that_sets_an_added_field_needs_its_version(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    newest = program(kind, NEWEST, monkeypatch)
    write = signature_of(newest.Shop.count).write_oldest
    for version in (2, 3):
        assert write(("a", newest.Item(size=5, history=[], **{f"n{version}": 1})), {}, 1)[0] == version
