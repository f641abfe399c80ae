"""An activation works in slices, and pays only for what it changes (S49, activations)."""

from __future__ import annotations

import asyncio
import tracemalloc
from typing import Any

import pytest

from raftify_ffi import Replicated
from raftify_ffi._replicated.context import RUNNING
from raftify_ffi._replicated.formats import CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT
from raftify_ffi._replicated.machine import slices
from raftify_ffi._replicated.machine.machine import Machine
from raftify_ffi._replicated.versions.requested_format import activation_formats
from support.replicated.generated_activations import outcome_of, program
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

SHOP = """
made = []
@dataclass
class Item:
    text: str
@dataclass
class Wider:
    text: str | None
@dataclass
class Counted:
    text: str | None
    def __post_init__(self): made.append(1)
class Shelf(Replicated):
    items: list[Counted]
    level: int = 0
    def __init__(self): self.items = [Counted("a")]
class Base(Replicated):
    total: int = 0
    pinned: list[Item]
    def __init__(self): self.data, self.pinned = {}, []
class Old(Base, name="Shop"):
    data: OLD
class New(Base, name="Shop", version=2, before=Old):
    data: NEW
    #method
"""
HOOK = "@on_activation(2)\n    def begin(self): "
UPGRADE = "def upgrade(self, old): "


def shop(load: Load, old: str, new: str = "", method: str = "") -> Any:
    edits = {"OLD": old, "NEW": new or old, "#method": method}
    return load(SHOP, edits, {} if new else {", before=Old": ""})


async def deployed(module: Any, data: Any, format: int = TOUCHED_FIELDS_FORMAT) -> Replica:
    replica = Replica(module.Old, format=format)
    snapshot = await replica.snapshot()
    replica.machine = Machine(module.New())
    replica.machine.restore(snapshot)
    replica.state.data = data
    module.made.clear()
    return replica


@pytest.mark.parametrize("seed", range(8))
async def test_skipping_work_changes_no_outcome_and_a_failure_changes_nothing(seed: int) -> None:
    text = program(seed, is_odd=False)
    outcome = await outcome_of(text, TOUCHED_FIELDS_FORMAT)
    assert outcome == await outcome_of(text, CARRY_OVER_FORMAT)
    assert (outcome.after == outcome.before) == bool(outcome.error)


@pytest.mark.parametrize("method", ["", UPGRADE + "self.data = old.data"])
async def test_a_widened_table_shares_its_pages(load: Load, method: str) -> None:
    module = shop(load, "Table[int, Item]", "Table[int, Wider]", method)
    replica = await deployed(module, {1: module.Item("a")})
    (page,) = replica.state.data._data._pages
    await replica.upgrade(2)
    assert replica.state.data._data._pages[0] is page
    assert replica.state.data == {1: module.Wider("a")}


async def test_a_row_that_lacks_a_field_keeps_the_old_default(load: Load) -> None:
    defaults = {"Item:\n    text: str": "Item:\n    text: str = 'old'", "str | None": "str = 'new'"}
    module = load(SHOP, defaults, {"OLD": "Table[int, Item]", "NEW": "Table[int, Wider | None]"})
    replica = await deployed(module, {1: {}})
    await replica.upgrade(2)
    assert replica.state.data[1].text == "old"


@pytest.mark.parametrize(
    ("new", "method"),
    [
        ("", HOOK + "self.total = self.raft.version"),
        ("", HOOK + "self.data[1].level = 2"),
        ("", HOOK + "self.total and self.data[1].items.clear()"),
        ("dict[int, Shelf]", ""),
        ("dict[int, Shelf]", UPGRADE + "self.total = len(old.data)"),
    ],
)
async def test_an_untouched_field_is_not_checked(load: Load, new: str, method: str) -> None:
    module = shop(load, "dict[int, Shelf]", new, method)
    replica = await deployed(module, {1: module.Shelf()}, activation_formats(module.New)[2])
    await replica.upgrade(2)
    assert not module.made


async def test_an_invalid_untouched_field_still_fails_an_activation_in_an_older_format(load: Load) -> None:
    module = shop(load, "dict[int, int]", method=HOOK + "self.total = 1")
    replica = await deployed(module, {1: "one"}, CARRY_OVER_FORMAT)
    with pytest.raises(TypeError, match=r"version 1 of Shop stays active: New\.data holds"):
        await replica.upgrade(2)
    replica.format = TOUCHED_FIELDS_FORMAT
    await replica.upgrade(2)
    assert replica.state.total == 1


async def test_invalid_shared_and_circular_values_are_restored(load: Load) -> None:
    change = "item = getattr(self, 'DATA'.lower()).pop(1); item.text.append(2); item.deep.clear(); 1 / 0"
    module = shop(load, "dict[int, Item]", method=HOOK + change)
    item = module.Item([1])
    replica = await deployed(module, {1: item})
    item.deep = [replica.state.data] * 3
    replica.state.pinned.append(item)
    with pytest.raises(ZeroDivisionError):
        await replica.upgrade(2)
    assert replica.state.data[1] is replica.state.pinned[0]
    assert (item.text, len(item.deep)) == ([1], 3)


@pytest.mark.parametrize("format", [CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT])
async def test_what_a_record_derives_is_restored_whatever_its_type(load: Load, format: int) -> None:
    edits = {
        "made = []": "import io\nmade = []",
        "made.append(1)": "self.stream = io.StringIO(self.text); self.text += '!'",
        "#method": HOOK + "self.data[1].stream.write('b'); 1 / 0",
    }
    module = load(SHOP, edits, dict.fromkeys(("OLD", "NEW"), "dict[int, Counted]"))
    replica = await deployed(module, {1: module.Counted("a")}, format)
    with pytest.raises(ZeroDivisionError):
        await replica.upgrade(2)
    assert (replica.state.data[1].text, replica.state.data[1].stream.read()) == ("a!", "a!")


async def test_what_a_new_records_constructor_does_to_old_values_is_undone(load: Load) -> None:
    edits = {"str | None": "str", "text: str": "text: list[str]", "made.append(1)": "self.text.sort()"}
    module = load(SHOP, edits, {"OLD": "dict[int, Item]", "NEW": "dict[int, Counted]", "#method": UPGRADE + "1 / 0"})
    replica = await deployed(module, {1: module.Item(["b", "a"])})
    with pytest.raises(ZeroDivisionError):
        await replica.upgrade(2)
    assert replica.state.data[1].text == ["b", "a"]


async def test_an_assignment_that_bypasses_a_part_is_checked(load: Load) -> None:
    module = shop(load, "dict[int, Shelf]", method=HOOK + "object.__setattr__(self.data[1], 'level', 'x')")
    replica = await deployed(module, {1: module.Shelf()})
    with pytest.raises(TypeError, match="stays active"):
        await replica.upgrade(2)
    assert replica.state.data[1].level == 0


async def test_a_deeply_nested_value_is_restored(load: Load) -> None:
    depth = 14
    change = f"self.data[0]{'[0]' * (depth - 1)}.append(1 / 2)"
    module = shop(load, f"dict[int, {'list[' * depth}int{']' * depth}]", method=HOOK + change)
    text = "[" * depth + "]" * depth
    replica = await deployed(module, {0: eval(text)})
    with pytest.raises(TypeError, match="stays active"):
        await replica.upgrade(2)
    assert repr(replica.state.data[0]) == text


@pytest.mark.parametrize("format", [CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT])
@pytest.mark.parametrize(
    ("old", "new", "data"),
    [
        ("Table[int, Item]", "Table[int, Counted]", "dict(enumerate(items))"),
        ("Table[int, Item]", "dict[int, Counted]", "dict(enumerate(items))"),
        ("dict[int, Item]", "Table[int, Counted]", "dict(enumerate(items))"),
        ("dict[int, tuple[list[Item] | None]]", "dict[int, tuple[list[Counted] | None]]", "{1: (items,)}"),
    ],
)
async def test_other_tasks_run_during_a_conversion_and_outside_its_context(
    load: Load, monkeypatch: pytest.MonkeyPatch, old: str, new: str, data: str, format: int
) -> None:
    monkeypatch.setattr(slices, "SLICE_S", 0)
    module = shop(load, old, new)
    replica = await deployed(module, eval(data, {"items": [module.Item("a")] * 200}), format)
    activation = asyncio.create_task(replica.upgrade(2))
    while not (module.made or activation.done()):
        await asyncio.sleep(0)

    assert 0 < len(module.made) < 100
    assert (RUNNING.moment, replica.state.raft._entry, type(replica.state)) == (None, None, module.Old)
    await activation


async def test_a_cancelled_activation_stops_observing(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "SLICE_S", 0)
    module = shop(load, "dict[int, Shelf]", method=HOOK + "made.append(1)")
    replica = await deployed(module, {})
    activation = asyncio.create_task(replica.upgrade(2))
    while not (module.made or activation.done()):
        await asyncio.sleep(0)

    activation.cancel()
    with pytest.raises(asyncio.CancelledError):
        await activation
    assert "__getattribute__" not in vars(Replicated)


@pytest.mark.parametrize("format", [CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT])
async def test_a_failed_migration_needs_one_more_copy_and_frees_it(load: Load, format: int) -> None:
    rewrite = "self.data = Table(); self.data.update((key, row.encode()) for key, row in old.data.items()); 1 / 0"
    module = shop(load, "Table[int, str]", "Table[int, bytes]", UPGRADE + rewrite)
    replica = await deployed(module, {}, format)
    tracemalloc.start()
    try:
        replica.state.data = dict.fromkeys(range(500), "x" * 40_000)
        with pytest.raises(ZeroDivisionError):
            await replica.upgrade(2)
        left, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2.3 * replica.state.data.size
    assert left < 1.3 * replica.state.data.size
