"""A shared object or a lost change of a row gets a warning, and correct classes get none."""

import ast
import random
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Refused, kit
from raftify_ffi._deterministic.checks.object_walk import objects_in_state
from support.harness import one_node
from support.replicated.checked_replica import CheckedReplica
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

DEPOT = """
import copy, dataclasses
from raftify_ffi import Refused
@dataclass
class Parcel:
    labels: list[str] = field(default_factory=list)
    weight: int = 0
@dataclass(frozen=True)
class Address:
    street: str
@dataclass
class Crate:
    parcels: list[Parcel]
    def __post_init__(self):
        self.first = self.parcels[:1]
class Shelf(Replicated):
    parcels: list[Parcel]
    rows: Table[int, Parcel]
    def __init__(self):
        self.parcels, self.rows = [], {1: Parcel()}
    @command
    def weigh(self) -> None:
        self.rows[1].weight += 1
class Depot(Replicated):
    parcels: dict[int, Parcel]
    waiting: list[Parcel] #waiting
    addresses: list[Address]
    shelves: dict[str, Shelf]
    rows: Table[int, Parcel] #rows
    crates: Table[int, Crate]
    lists: Table[int, list[int]]
    def __init__(self):
        self.parcels, self.waiting, self.addresses, self.shelves = {1: Parcel()}, [], [], {"a": Shelf()}
        self.rows, self.crates, self.lists = {1: Parcel(), 2: Parcel()}, {}, {}
    @command
    def run(self, number: int) -> None:
        BODY
"""


def depot(load: Load, body: str, *edits: dict[str, str]) -> CheckedReplica:
    return CheckedReplica(load(DEPOT, {"BODY": body.replace("\n", "\n        ")}, *edits).Depot, format=7)


async def warnings_after_runs(replica: CheckedReplica) -> list[str]:
    for _ in range(2):
        with suppress(Refused, KeyError):
            replica.call(type(replica.state).run, 1)
        await replica.snapshot()
    return replica.warnings()


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (
            "self.waiting.append(self.parcels[1])",
            "Parcel object is stored in both Depot.parcels[…] and Depot.waiting[…]",
        ),
        ("self.waiting = [Parcel()] * 2", "stored twice in Depot.waiting[…]"),
        ("self.waiting = [copy.copy(self.parcels[1])]", "Depot.parcels[…].labels and Depot.waiting[…].labels"),
        ("self.shelves['a'].parcels = self.waiting", "Depot.waiting and Depot.shelves[…].parcels"),
        ("self.shelves['b'] = self.shelves['a']", "Shelf object is stored twice in Depot.shelves[…]"),
        ("self.parcels = {n: Parcel() for n in range(9000)}\nself.waiting = [self.parcels[8999]]", "Depot.waiting"),
        ("self.rows[1].weight += 1", "Depot.run changed a row of Depot.rows"),
        ("self.rows.get(1).labels.append('a')", "Depot.rows"),
        ("for row in self.rows.values():\n    row.weight += 1", "Depot.rows"),
        ("self.lists.setdefault(self.raft.index, []).append(1)", "Depot.lists"),
        ("row = self.rows[1]\nself.rows[1] = row\nrow.weight += 1", "Depot.rows"),
        (
            "one, other = self.rows[1], self.rows[2]\none.weight += 1\nother.weight -= 1\nself.rows[1] = one",
            "Depot.rows",
        ),
        ("one, other = self.rows[1], self.rows[2]\none.weight = other.weight = 1\nself.rows[1] = one", "Depot.rows"),
        ("self.shelves['a'].weigh()", "Shelf.rows"),
    ],
)
async def test_a_shared_object_or_a_lost_change_gets_one_warning(load: Load, body: str, expected: str) -> None:
    (warning,) = await warnings_after_runs(depot(load, body))
    assert expected in warning


@pytest.mark.parametrize(
    "body",
    [
        "self.waiting.append(copy.deepcopy(self.parcels[1]))",
        "self.addresses = [Address('High Street')] * 2",
        "self.rows[1] = self.rows[2] = self.parcels[1]",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[1] = row",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[1] = Parcel()",
        "row = self.rows[1]\nrow.weight += 1\ndel self.rows[1]",
        "self.rows.pop(1).weight += 1",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[3] = row",
        "row = self.rows[1]\nrow.weight += 1\nself.rows[3] = dataclasses.replace(row)",
        "row = self.rows[1]\nrow.weight += 1\nself.crates[3] = Crate([row])",
        "row = self.rows[1]\nrow.weight += 1\nself.waiting.append(row)",
        "row = Parcel()\nfor key in range(300):\n    row.weight = key\n    self.rows[key] = row",
        "self.rows[1].weight += 1\nraise Refused('no')",
    ],
)
async def test_a_correct_use_of_objects_and_rows_gets_no_warning(load: Load, body: str) -> None:
    assert await warnings_after_runs(depot(load, body)) == []


def test_a_larger_state_has_no_more_objects_tracked(load: Load) -> None:
    body = "self.parcels = {n: Parcel() for n in range(number)}\nself.waiting = [Parcel() for _ in range(number)]"
    replica = depot(load, body)

    counts = set()
    for number in (2_000, 20_000):
        replica.call(type(replica.state).run, number)
        counts.add(len(list(objects_in_state(replica.state))))
    (count,) = counts
    assert 1_000 < count < 12_000


def test_the_search_for_shared_objects_skips_the_kits_fields_and_analyses_no_class(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Jobs(kit.Queues):
        notes: list[str]

        def __init__(self) -> None:
            super().__init__()
            self.notes = []

    state = Replica(Jobs).state
    monkeypatch.setattr(kit.Queues, "__raftify__", kit.Queues.__raftify__._replace(layouts=[]))

    assert [place.path for place, _ in objects_in_state(state)] == ["Jobs.notes"]
    assert not kit.Queues.__raftify__.layouts


async def test_a_comment_on_a_field_silences_its_warning(load: Load) -> None:
    comments = {"#waiting": "# raftify: ignore[shared]", "#rows": "# raftify: ignore[row]"}
    replica = depot(load, "self.waiting.append(self.parcels[1])\nself.rows[1].weight += 1", comments)
    assert await warnings_after_runs(replica) == []


def test_only_the_first_runs_that_use_rows_are_watched(load: Load) -> None:
    body = "if number:\n    self.rows[1].weight += number - 1"
    for harmless_number, warning_count in ((0, 1), (1, 0)):
        replica = depot(load, body)
        for number in [harmless_number] * 100 + [2]:
            replica.call(type(replica.state).run, number)
        assert len(replica.warnings()) == warning_count


@pytest.mark.parametrize("seed", range(3))
async def test_rows_get_a_warning_exactly_if_a_dict_would_have_kept_a_change(load: Load, seed: int) -> None:
    body = """for key, action in SCRIPT:
    if action == "raise":
        raise Refused("no")
    row = self.rows.get(key, Parcel())
    if action != "read":
        row.weight += 100**key  # a new row that equals a changed one would count as its copy
    if action == "assign":
        self.rows[key] = row
    if action == "delete":
        self.rows.pop(key, None)"""
    replica = depot(load, body)
    module: Any = sys.modules[type(replica.state).__module__]
    generator = random.Random(seed)

    for _ in range(30):
        keys = generator.sample(range(5), 3)
        actions = generator.choices(["read", "assign", "delete", "change", "raise"], [3, 5, 2, 2, 1], k=3)
        module.SCRIPT = list(zip(keys, actions))
        loses_change = any(action == "change" and key in replica.state.rows for key, action in module.SCRIPT)

        with suppress(Refused):
            replica.call(module.Depot.run, 1)
        assert bool(replica.warnings()) == (loses_change and "raise" not in actions)
        if replica.warnings() or generator.random() < 0.2:
            await replica.restart()


async def test_a_start_parses_each_of_many_files_once(
    load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    helpers = [load(f"def helper():\n    return {number}").__name__ for number in range(40)]
    body = "; ".join(f"{name}.helper()" for name in helpers)
    cls = load(DEPOT, {"BODY": body, "import copy,": f"import {', '.join(helpers)}, copy,"}).Depot

    texts = []
    parse = ast.parse
    monkeypatch.setattr(
        ast, "parse", lambda text, *args, **options: texts.append(text) or parse(text, *args, **options)
    )
    async with one_node(tmp_path, cls()):
        assert sum(isinstance(text, str) and "def helper" in text for text in texts) == len(helpers)
