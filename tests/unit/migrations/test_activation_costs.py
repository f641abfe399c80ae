"""An activation works in slices, and pays only for what it changes (S49, activations)."""

import asyncio
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import pytest

from raftify_ffi import Replicated
from raftify_ffi._context.moment import RUNNING
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT
from raftify_ffi._migrations import slices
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
    replica.machine = DeterministicMachine(module.New())
    replica.machine.restore(snapshot)
    replica.state.data = data
    module.made.clear()
    return replica


async def paused_activation(replica: Replica, module: Any, monkeypatch: pytest.MonkeyPatch) -> asyncio.Task[None]:
    """Returns at the first pause after the application has added to `made`."""
    monkeypatch.setattr(slices, "SLICE_S", 0)
    activation = asyncio.create_task(replica.upgrade(2))
    while not (module.made or activation.done()):
        await asyncio.sleep(0)
    return activation


@pytest.mark.parametrize("seed", range(8))
async def test_skipping_work_changes_no_outcome_and_a_failure_changes_nothing(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2:
        monkeypatch.setattr(slices, "SLICE_S", 0)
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
    replica = await deployed(module, {1: module.Shelf()}, TOUCHED_FIELDS_FORMAT)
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
    module = shop(load, old, new)
    replica = await deployed(module, eval(data, {"items": [module.Item("a")] * 200}), format)
    activation = await paused_activation(replica, module, monkeypatch)

    assert 0 < len(module.made) < 100
    assert (RUNNING.moment, replica.state.raft._entry, type(replica.state)) == (None, None, module.Old)
    await activation


async def test_an_assigned_table_is_converted_in_slices(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    method = UPGRADE + "self.data = old.data; old.data.clear(); made.append(self)"
    module = shop(load, "Table[int, Item]", "Table[int, dict[str, str]]", method)
    replica = await deployed(module, dict.fromkeys(range(50), module.Item("a")))
    activation = await paused_activation(replica, module, monkeypatch)
    assert module.made[0].data[0] == module.Item("a")
    await activation
    assert replica.state.data == {key: {"text": "a"} for key in range(50)}


@pytest.mark.parametrize(
    "code",
    ["def __post_init__(self): made.append(1)", "n: None = dataclasses.field(default_factory=lambda: made.append(1))"],
)
async def test_rows_that_run_the_applications_code_are_converted_at_the_assignment(load: Load, code: str) -> None:
    edits = {
        "made = []": "import dataclasses\nmade = []",
        "def __post_init__(self): made.append(1)": code,
        "#method": UPGRADE + "made.clear(); self.data = old.data; self.total = len(made)",
    }
    module = load(SHOP, edits, {"OLD": "Table[int, Item]", "NEW": "Table[int, Counted]"})
    replica = await deployed(module, {1: module.Item("a")})
    await replica.upgrade(2)
    assert replica.state.total > 0


@pytest.mark.parametrize(
    ("first", "table"),
    [("pass", "self.data"), ("import copy", "copy.copy(self).data"), ("held = vars(self)", "held['data']")],
)
async def test_a_method_that_uses_an_assigned_table_gets_converted_rows(load: Load, first: str, table: str) -> None:
    method = UPGRADE + f"{first}; self.data = old.data; made.append({table}[1])"
    module = shop(load, "Table[int, Item]", "Table[int, dict[str, str]]", method)
    replica = await deployed(module, {1: module.Item("a")})
    await replica.upgrade(2)
    assert module.made == [{"text": "a"}]


@pytest.mark.parametrize("then", ["pass", "1 / 0", "self.data = {}"])
async def test_an_assigned_table_that_does_not_fit_fails_the_activation(load: Load, then: str) -> None:
    module = shop(load, "Table[int, Item]", "Table[int, int]", UPGRADE + f"self.data = old.data; {then}")
    replica = await deployed(module, {1: module.Item("a")})
    with pytest.raises(TypeError, match="must be a valid int"):
        await replica.upgrade(2)
    assert replica.state.data == {1: module.Item("a")}


@pytest.mark.parametrize("use", ["getattr(self, 'DATA'.lower())", "Helpers.count(self)"])
async def test_a_field_that_a_method_does_not_name_is_saved_before_it(load: Load, use: str) -> None:
    helpers = """
class Helpers:
    @staticmethod
    def count(shop): return len(shop.data)
class Watched(Item):
    def __getattribute__(self, name):
        made.append("saved")
        return super().__getattribute__(name)
class Shelf("""
    edits = {"class Shelf(": helpers, "#method": HOOK + f"made.append('called'); {use}; 1 / 0"}
    module = load(SHOP, edits, dict.fromkeys(("OLD", "NEW"), "dict[int, Item]"))
    replica = await deployed(module, {1: module.Watched("a")})
    with pytest.raises(ZeroDivisionError):
        await replica.upgrade(2)
    assert module.made[0] == "saved"


async def test_an_old_format_renews_parts_and_their_tables_in_slices(
    load: Load, monkeypatch: pytest.MonkeyPatch
) -> None:
    parts = """
class Loose(Replicated, name="Box"):
    rows: dict[int, Counted]
class Packed(Replicated, name="Box"):
    rows: Table[int, Counted]
class Base("""
    module = load(SHOP, {"class Base(": parts, "OLD": "dict[int, Loose]", "NEW": "dict[int, Packed]"})
    part = module.Loose()
    part.rows = dict.fromkeys(range(50), module.Counted("a"))
    replica = await deployed(module, {1: part}, 2)
    activation = await paused_activation(replica, module, monkeypatch)
    assert 0 < len(module.made) < 50
    await activation
    assert len(replica.state.data[1].rows) == 50


async def test_a_cancelled_activation_stops_observing(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    hook = {"level: int = 0": f"level: int = 0\n    {HOOK}made.append(1)", "#method": UPGRADE + "self.data = shelves"}
    module = load(SHOP, hook, {"OLD": "dict[int, int]", "NEW": "dict[int, Shelf]"})
    module.shelves = {1: module.Shelf(), 2: module.Shelf()}
    activation = await paused_activation(await deployed(module, {}), module, monkeypatch)
    assert "__getattribute__" in vars(Replicated)

    activation.cancel()
    with pytest.raises(asyncio.CancelledError):
        await activation
    assert "__getattribute__" not in vars(Replicated)


async def test_a_method_shares_the_thread_and_the_context_of_commands(load: Load) -> None:
    module = shop(load, "dict[int, int]", method=HOOK + "variable.set(variable.get() + local.number)")
    module.variable, module.local = ContextVar("variable"), threading.local()
    module.variable.set(1)
    module.local.number = 2
    replica = await deployed(module, {})
    await replica.upgrade(2)
    assert module.variable.get() == 3


async def test_what_a_methods_worker_thread_does_is_checked_and_undone(load: Load) -> None:
    module = shop(load, "dict[int, int]", method=HOOK + "pool.submit(jobs[0], self).result()")
    module.jobs = [lambda state: state.data.update({1: "one"})]
    replica = await deployed(module, {1: 1})
    with ThreadPoolExecutor(1) as module.pool, pytest.raises(TypeError, match="stays active"):
        await replica.upgrade(2)
    assert replica.state.data == {1: 1}


@pytest.mark.parametrize("format", [CARRY_OVER_FORMAT, TOUCHED_FIELDS_FORMAT])
async def test_a_waiting_reader_sees_nothing_of_a_failing_activation(
    load: Load, monkeypatch: pytest.MonkeyPatch, format: int
) -> None:
    module = shop(load, "dict[int, int]", method=HOOK + "self.total = 1; made.append(1); self.data.clear(); 1 / 0")
    replica = await deployed(module, {1: 1}, format)
    activation = await paused_activation(replica, module, monkeypatch)
    await replica.machine.activation.wait_for_whole_state()

    assert not replica.machine.activation.may_be_partial
    assert (replica.state.total, replica.state.data) == (0, {1: 1})
    with pytest.raises(ZeroDivisionError):
        await activation


async def test_a_reader_gets_the_old_state_during_a_conversion(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    module = shop(load, "dict[int, Item]", "dict[int, Counted]", UPGRADE + "self.total = 1")
    replica = await deployed(module, dict.fromkeys(range(200), module.Item("b")))
    activation = await paused_activation(replica, module, monkeypatch)
    assert not replica.machine.activation.may_be_partial
    assert type(replica.state) is module.Old
    await activation


@pytest.mark.parametrize(
    ("gained", "is_checked"),
    [
        ("note: str = ''", False),
        ("note: int | None = None", False),
        ("note: tuple[int, ...] = ()", False),
        ("note: str = None", True),
        ("note: list[int] = ()", True),
        ("note: int | str = 2**70", True),
        ("def __post_init__(self): pass", True),
    ],
)
async def test_converted_records_are_checked_unless_their_types_prove_them_valid(
    load: Load, gained: str, is_checked: bool
) -> None:
    wider = {"Wider:\n    text: str | None": f"Wider:\n    text: str | None\n    {gained}"}
    module = load(SHOP, wider, {"OLD": "dict[int, Item]", "NEW": "dict[int, Wider]"})
    replica = await deployed(module, {1: module.Item(5)})
    with suppress(TypeError):
        await replica.upgrade(2)
    assert type(replica.state) is (module.Old if is_checked else module.New)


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
