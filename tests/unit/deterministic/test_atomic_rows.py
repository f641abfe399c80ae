"""Atomic classes: which object a key gives, and when a row is written."""

from typing import Any

import pytest

from raftify_ffi import Refused, Replicated, Table, command
from raftify_ffi._classes.definition import transactions
from raftify_ffi._tables import changes
from raftify_ffi._tables.byte_table import ByteTable
from raftify_ffi._tables.changes import RowLimit
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

SHELF = """
import copy
from decimal import Decimal
from raftify_ffi import Json, Refused

@dataclass
class Box:
    weight: int = 0
    #box

@dataclass(frozen=True)
class Sealed:
    weight: int = 0
    #box

class Shelf(Replicated, atomic=True):
    left: Table[str, ROW]
    right: Table[str, ROW]

    def __init__(self) -> None:
        self.left, self.right = Table(), Table()

    @command
    def fill(self) -> None:
        self.left.update(a=VALUE, b=VALUE)
        self.right["z"] = VALUE

    @command
    def run(self) -> None:
        rows, new = self.left, VALUE
        #run
"""
WITH_NOTE = {"atomic=True": "atomic=True, version=2", "#box": "note: Annotated[str, Since(2)] = ''"}


def shelf(code: str, row: str = "Box", value: str = "Box(1)") -> dict[str, str]:
    return {"#run": code.replace("\n", "\n        "), "ROW": row, "VALUE": value}


def filled(module: Any) -> Replica:
    replica = Replica(module.Shelf, format=7)
    replica.call(module.Shelf.fill)
    return replica


def weights(state: Any) -> list[dict[str, int]]:
    return [{key: box.weight for key, box in rows.items()} for rows in (state.left, state.right)]


SAME_OBJECT = """row = rows["a"]
assert row is rows["a"] is rows.get("a") is rows.setdefault("a", new) is next(iter(rows.values()))
assert row is dict(rows)["a"] is dict(rows.items())["a"] is dict(rows.scan(reverse=True))["a"]
assert row in rows.values() and ("a", row) in rows.items() and rows == dict(rows)
assert rows["b"] is rows.pop("b") is not row
assert rows.popitem()[1] is row
assert rows.setdefault("a", new) is new is rows["a"]
rows.update(a=row)
assert rows["a"] is row
rows.clear()
assert rows.get("a") is None
rows["a"] = new
assert rows["a"] is new"""


@pytest.mark.parametrize(
    ("row", "value"),
    [("Box", "Box(1)"), ("Sealed", "Sealed(1)"), ("tuple[int, ...]", "tuple([1])"), ("float", "float('nan')")],
)
def test_s53_a_key_gives_the_same_object_from_every_method(load: Load, row: str, value: str) -> None:
    module = load(SHELF, shelf(SAME_OBJECT, row, value))
    filled(module).call(module.Shelf.run)


def test_a_mutable_value_becomes_an_immutable_row_when_it_is_assigned(load: Load) -> None:
    module = load(SHELF, shelf("rows['a'] = [2]\nassert rows['a'] == (2,)", "tuple[int, ...]", "(1,)"))
    filled(module).call(module.Shelf.run)


def test_immutable_rows_beyond_their_limit_are_copies(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    assert changes.MAX_IMMUTABLE_BYTES == 134_217_728
    code = """for _ in range(5):
    rows["a"] = Sealed(rows["a"].weight + 1)
rows["b"] = Sealed(7)
assert rows["a"] is rows["a"] and rows["b"] is not rows["b"]"""
    module = load(SHELF, shelf(code, "Sealed", "Sealed(1)"))
    replica = filled(module)
    monkeypatch.setattr(changes, "MAX_IMMUTABLE_BYTES", 1000)
    replica.call(module.Shelf.run)
    assert weights(replica.state)[0] == {"a": 6, "b": 7}


@pytest.mark.parametrize(
    ("code", "left", "right"),
    [
        ("self.left, self.right = self.right, rows\nassert self.right['a'] is box", {"z": 1}, {"a": 7, "b": 1}),
        ("self.right, self.left = rows, self.right\nassert self.right['a'] is box", {"z": 1}, {"a": 7, "b": 1}),
        ("self.right = rows\nself.left = Table()\nrows['b'].weight = 9", {}, {"a": 7, "b": 9}),
        ("self.left = Table()\nself.left = rows", {"a": 7, "b": 1}, {"z": 1}),
        ("for _ in range(2):\n    self.left, self.right = self.right, self.left", {"a": 7, "b": 1}, {"z": 1}),
        ("self.right = rows\nself.right['a'] = Box(3)\nself.left = {}", {}, {"a": 3, "b": 1}),
        ("self.right = rows\ndel self.right['a']\nself.left = {}", {}, {"b": 1}),
        ("self.right = rows\nbox.weight = 0\nself.left = self.right", {"a": 2, "b": 1}, {"a": 2, "b": 1}),
        ("self.right = rows", {"a": 7, "b": 1}, {"a": 2, "b": 1}),
        ("self.left = {}", {}, {"z": 1}),
        ("self.left = {'c': box}", {"c": 7}, {"z": 1}),
        ("Table().clear()", {"a": 7, "b": 1}, {"z": 1}),
    ],
)
def test_a_row_follows_its_table_to_another_field(
    load: Load, code: str, left: dict[str, int], right: dict[str, int]
) -> None:
    code = f"box = rows['a']\nbox.weight += 1\n{code}\nbox.weight += 5\nif FAILS:\n    raise Refused('no')"
    module = load(SHELF, shelf(code))
    replica = filled(module)

    module.FAILS = True
    with pytest.raises(Refused):
        replica.call(module.Shelf.run)
    assert weights(replica.state) == [{"a": 1, "b": 1}, {"z": 1}]

    module.FAILS = False
    replica.call(module.Shelf.run)
    assert weights(replica.state) == [left, right]


UNCHANGED = "list(rows.values())\nrows['a'] = rows['a']\nrows['b'] = copy.deepcopy(rows['b'])"


@pytest.mark.parametrize(
    ("row", "value"),
    [
        ("set[str]", "set('abcdefgh')"),
        ("list[frozenset[float]]", "[frozenset([0.5, 8.0, -3.0])]"),
        ("list[float]", "[1, -0.0, float('nan'), float('inf')]"),
        ("list[int]", "[10**30]"),
        ("list[Decimal]", "[Decimal('1.50'), 2]"),
        ("list[datetime]", "[datetime(2030, 1, 1), datetime.fromisoformat('2030-01-01T00:00+05:30')]"),
        ("list[datetime]", "[datetime(2030, 1, 1, tzinfo=ZoneInfo('Europe/Paris'))]"),
        ("Json", "{'b': [1, 2.0, None], 'a': {}}"),
        ("Sealed", "Sealed(1)"),
    ],
)
def test_an_unchanged_row_is_not_rewritten(load: Load, row: str, value: str) -> None:
    module = load(SHELF, shelf(UNCHANGED, row, value))
    replica = filled(module)
    writes = replica.state.left._data.write_count
    replica.call(module.Shelf.run)
    assert replica.state.left._data.write_count == writes


@pytest.mark.parametrize("row", ["Box", "Sealed"])
async def test_assigning_an_unchanged_row_does_not_add_a_later_field(load: Load, row: str) -> None:
    edit = shelf(UNCHANGED, row, f"{row}(1)")
    replica, new = filled(load(SHELF, edit)), load(SHELF, edit, WITH_NOTE)
    stored = dict(replica.state.left.entries())
    await replica.restart(new.Shelf)

    for version in (1, 2):
        await replica.upgrade(version)
        replica.call(new.Shelf.run)
        assert dict(replica.state.left.entries()) == stored


@pytest.mark.parametrize("loads_snapshot", [False, True])
async def test_s53_the_limit_counts_the_same_bytes_after_a_snapshot(
    load: Load, monkeypatch: pytest.MonkeyPatch, loads_snapshot: bool
) -> None:
    edit = shelf("list(rows.values())")
    replica, new = filled(load(SHELF, edit)), load(SHELF, edit, WITH_NOTE)
    await replica.restart(new.Shelf)
    await replica.upgrade(2)
    if loads_snapshot:
        await replica.restart()

    size = 2 * len(b"a\x81\xa6weight\x01")
    monkeypatch.setattr(transactions, "COMMAND_LIMIT", RowLimit(2, size))
    replica.call(new.Shelf.run)
    monkeypatch.setattr(transactions, "COMMAND_LIMIT", RowLimit(2, size - 1))
    with pytest.raises(Refused, match="page through"):
        replica.call(new.Shelf.run)


def test_a_write_that_fails_while_it_splits_a_page_is_undone(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    module = load(SHELF, shelf("for number in range(1000):\n    rows[str(number)] = new"))
    replica = filled(module)

    def too_deep(*_: object) -> None:
        raise RecursionError

    monkeypatch.setattr(ByteTable, "_split", too_deep)
    with pytest.raises(RecursionError):
        replica.call(module.Shelf.run)
    assert weights(replica.state) == [{"a": 1, "b": 1}, {"z": 1}]


def test_a_node_that_runs_out_of_memory_names_the_command_and_the_way_out(monkeypatch):
    class Shop(Replicated, atomic=True):
        orders: Table[int, str]

        def __init__(self) -> None:
            self.orders = Table()

        @command
        def recount(self) -> None:
            raise MemoryError

    monkeypatch.setattr("raftify_ffi._deterministic.call_applier.has_memory", lambda: False)
    with pytest.raises(MemoryError, match=r"out of memory in Shop\.recount.*page through the table"):
        Replica(Shop).call(Shop.recount)
