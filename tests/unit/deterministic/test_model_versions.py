"""pydantic models across the versions and releases of a class."""

import random
import sys
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, WrongDirectory
from raftify_ffi._checks.releases.hashing.fingerprint import fingerprint_of
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import signature_of, versions_of
from raftify_ffi._deterministic.machine import DeterministicMachine
from support.replicated.digest_passes import differences
from support.replicated.models import described
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

PROGRAM = """
from pydantic import BaseModel, Field, field_validator

class Line(BaseModel, frozen=True):
    item: str = "tea"
    count: int = Field(default=1, ge=1)
    # line

class Order(BaseModel):
    lines: list[Line] = []
    total: int = 0
    urgent: bool | None = None
    # order

class Shop(Replicated):
    orders: dict[int, Order]
    rows: Table[int, Order]

    def __init__(self):
        self.orders = {}
        self.rows = Table()

    @command
    def put(self, key: int, order: Order) -> Order:
        self.orders[key] = self.rows[key] = order
        # put
        return order

    @command
    def patch(self, key: int, changes: Order) -> Order:
        order = self.orders.setdefault(key, Order())
        for name in sorted(changes.model_fields_set):
            setattr(order, name, getattr(changes, name))
        self.rows[key] = order
        return self.rows[key]
    # methods
"""
ADDED = {
    "(Replicated)": "(Replicated, version=2)",
    "# line": "gift: Annotated[bool, Since(2)] = False",
    "# order": 'note: Annotated[str, Since(2)] = ""\n    tags: Annotated[list[str], Since(2)] = []',
}
#: The new code also stores the added fields while they are inactive.
USES_ADDED = {"# put": 'order.note = "new"\n        self.rows[key] = order'}


async def upgraded(replica: Replica, cls: Any) -> None:
    """Restarts a replica with another release."""
    replica._make = cls
    await replica.restart()


def entry(replica: Replica, name: str, arguments: bytes) -> bytes:
    return replica.machine.interface.beginning(name) + arguments


def random_fields(rng: random.Random, module: Any, has_added: bool) -> dict[str, Any]:
    def some(**values: Any) -> dict[str, Any]:
        known = [name for name in values if has_added or name not in ("gift", "note", "tags")]
        return {name: values[name] for name in known if rng.random() < 0.5}

    def line() -> Any:
        return module.Line(**some(item=rng.choice(["tea", "é"]), count=rng.randint(1, 2), gift=rng.random() < 0.5))

    return some(
        lines=[line() for _ in range(rng.choice([0, 1, 3]))],
        total=rng.choice([0, -5, 2**63]),
        urgent=rng.choice([None, True]),
        note=rng.choice(["", "x"]),
        tags=rng.choice([[], ["a"]]),
    )


@pytest.mark.parametrize("seed", range(2))
async def test_replicas_match_a_dict_of_dumps_through_restarts_and_an_upgrade(load: Load, seed: int) -> None:
    rng = random.Random(seed)
    old, new = load(PROGRAM), load(PROGRAM, ADDED, USES_ADDED)
    replicas = [Replica(old.Shop, format=7) for _ in range(3)]
    expected: dict[int, dict[str, Any]] = {}
    activation_step = rng.randrange(10, 40)

    for step in range(50):
        is_active = step >= activation_step
        if step == activation_step:
            for replica in replicas:
                if type(replica.state) is old.Shop:
                    await upgraded(replica, new.Shop)
                await replica.upgrade(2)

        caller = rng.choice([old, new])
        name, key = rng.choice(["put", "patch"]), rng.randrange(4)
        order = caller.Order(**random_fields(rng, caller, has_added=is_active and caller is new))
        version, data = signature_of(getattr(caller.Shop, name)).write_oldest((key, order), {}, 1)
        call = replicas[0].machine.interface.beginning(name, version) + data
        (result,) = {replica.apply(call) for replica in replicas}

        sent = order.model_dump(exclude_unset=True)
        if name == "put":
            expected[key] = sent | ({"note": "new"} if is_active else {})
        else:
            expected[key] = expected.get(key, {}) | sent
        assert signature_of(new.Shop.put).result(result).model_dump(exclude_unset=True) == expected[key]

        replica, event = rng.choice(replicas), rng.random()
        if event < 0.15:
            await replica.restart()
        elif event < 0.35:
            await upgraded(replica, new.Shop if is_active else rng.choice([old, new]).Shop)
        elif event < 0.45:
            abandoned: Any = await replica.machine.snapshot()
            await anext(abandoned)
            await abandoned.aclose()
        elif event < 0.6:
            assert not await differences(*(one.machine.digest for one in replicas))
            assert len({await one.snapshot() for one in replicas}) == 1

    for replica in replicas:
        for field in (replica.state.orders, replica.state.rows):
            assert {key: order.model_dump(exclude_unset=True) for key, order in field.items()} == expected


def test_an_added_field_keeps_the_hash_of_the_older_version(load: Load) -> None:
    old, new = load(PROGRAM), load(PROGRAM, ADDED)
    assert hash_of(versions_of(old.Shop)[1]) == hash_of(versions_of(new.Shop)[1])


def test_a_client_needs_the_new_version_for_a_field_that_it_has_set_to_its_default(load: Load) -> None:
    new = load(PROGRAM, ADDED)
    put = signature_of(new.Shop.put)
    assert [put.write_oldest((1, order), {}, 1)[0] for order in (new.Order(), new.Order(note=""))] == [1, 2]

    assert put.at(1).write((1, new.Order(note="")), {}) == put.at(1).write((1, new.Order()), {})
    with pytest.raises(Refused, match="note was added in version 2"):
        put.at(1).write((1, new.Order(note="x")), {})


@pytest.mark.parametrize("unset", [[], ["note"], ["total", "note"], ["total", "total"], [1], None])
async def test_old_and_new_code_refuse_an_invalid_list_of_unset_fields_alike(load: Load, unset: Any) -> None:
    old, new = (Replica(load(PROGRAM).Shop, format=7) for _ in range(2))
    await upgraded(new, load(PROGRAM, ADDED).Shop)
    order = {"lines": [], "total": 0, "urgent": None, "__unset__": unset}

    texts = set()
    for replica in (old, new):
        with pytest.raises(Refused) as refusal:
            replica.apply(entry(replica, "put", msgpack.encode({"key": 1, "order": order})))
        texts.add(str(refusal.value))
    assert len(texts) == 1


async def test_a_command_reads_the_default_of_an_inactive_field(load: Load) -> None:
    old = load(PROGRAM)
    new = load(PROGRAM, ADDED, {"# put": 'order.note = "new"\n        order.total = len(order.note)'})
    replica = Replica(old.Shop, format=7)
    await upgraded(replica, new.Shop)
    replica.apply(entry(replica, "put", signature_of(old.Shop.put).write((1, old.Order()), {})))
    await replica.upgrade(2)
    assert described(replica.state.orders[1]) == described(new.Order(total=0))


async def test_a_failed_activation_restores_the_set_fields(load: Load) -> None:
    hook = """
    @on_activation(2)
    def mark(self) -> None:
        self.orders[1].urgent = True
        raise ValueError("no")
    """
    old = load(PROGRAM)
    new = load(PROGRAM, {"(Replicated)": "(Replicated, version=2)", "# methods": hook})
    replica = Replica(old.Shop, format=7)
    replica.call(old.Shop.put, 1, old.Order(total=3))
    await upgraded(replica, new.Shop)

    with pytest.raises(Exception, match="no"):
        await replica.upgrade(2)
    assert described(replica.state.orders[1]) == described(new.Order(total=3))


MIGRATION = """
Before = Shop

class Order2(BaseModel):
    lines: list[Line] = []
    total: float = 0.0
    urgent: bool | None = None
    labels: list[str] = ["new"]

class Shop(Replicated, version=2, before=Before):
    orders: dict[int, Order2]
    rows: Table[int, Order2]

    def __init__(self):
        self.orders = {}
        self.rows = Table()
"""
AS_DATACLASS = {
    "class Order(BaseModel):\n    lines: list[Line] = []": "@dataclass\nclass Order:\n    lines: list[Line]"
}


@pytest.mark.parametrize(("edits", "also_set"), [({}, {}), (AS_DATACLASS, {"urgent": None})])
async def test_a_migration_converts_records_to_models(load: Load, edits: Any, also_set: Any) -> None:
    old, new = load(PROGRAM, edits), load(PROGRAM + MIGRATION, edits)
    replica = Replica(old.Shop, format=7)
    replica.call(old.Shop.put, 1, old.Order(lines=[old.Line()], total=3))
    await upgraded(replica, new.Shop)
    await replica.upgrade(2)

    expected = new.Order2(lines=[new.Line()], total=3.0, **also_set)
    assert described([replica.state.orders[1], replica.state.rows[1]]) == described([expected, expected])
    assert replica.state.orders[1].labels is not new.Order2.model_fields["labels"].default


async def test_a_migration_converts_models_to_dataclasses(load: Load) -> None:
    edits = {
        "class Order2(BaseModel):\n    lines: list[Line] = []": "@dataclass\nclass Order2:\n    lines: list[Line]",
        '= ["new"]': "= field(default_factory=list)",
    }
    old, new = load(PROGRAM), load(PROGRAM + MIGRATION, edits)
    replica = Replica(old.Shop, format=7)
    replica.call(old.Shop.put, 1, old.Order(lines=[old.Line()], total=3))
    await upgraded(replica, new.Shop)
    await replica.upgrade(2)

    assert replica.state.orders[1] == replica.state.rows[1] == new.Order2([new.Line()], 3.0)


async def test_replacing_a_dataclass_by_a_model_asks_for_a_migration(load: Load) -> None:
    snapshot = await Replica(load(PROGRAM, AS_DATACLASS).Shop).snapshot()
    with pytest.raises(WrongDirectory, match="`Order` is now a pydantic model; keep the old class"):
        DeterministicMachine(load(PROGRAM).Shop()).restore(snapshot)


VALIDATOR = """@field_validator("total")
    @classmethod
    def doubled(cls, total):
        return total * 2"""


def hashes_of(module: Any, command: str) -> Any:
    (_, _, bodies), *_ = fingerprint_of(versions_of(module.Shop), failures := {}).classes
    assert not failures
    return dict(bodies[f"Shop.{command}"].by_version)[0]


@pytest.mark.parametrize("creation", ["Order()", "Order.model_validate({})"])
@pytest.mark.parametrize(
    "edit",
    [
        {"total: int = 0": "total: int = 1"},
        {"total: int = 0": "total: int = Field(0, le=5)"},
        {"total: int = 0": "total: int = Field(default_factory=lambda: 2)"},
        {'item: str = "tea"': 'item: str = "jam"'},
        {"# order": VALIDATOR},
    ],
)
def test_a_change_to_a_model_changes_only_the_commands_that_create_it(load: Load, creation: str, edit: Any) -> None:
    creates = {"key, Order()": f"key, {creation}"}
    before, after = load(PROGRAM, creates), load(PROGRAM, creates, edit)
    assert hashes_of(before, "patch") != hashes_of(after, "patch")
    assert hashes_of(before, "put") == hashes_of(after, "put")


@pytest.mark.parametrize("edit", [ADDED, {"total: int = 0": 'total: int = Field(0, description="in cents")'}])
def test_added_fields_and_descriptions_change_no_command(load: Load, edit: Any) -> None:
    assert hashes_of(load(PROGRAM), "patch") == hashes_of(load(PROGRAM, edit), "patch")


async def test_a_model_can_be_the_default_of_an_added_field_and_argument(load: Load) -> None:
    edits = {
        "(Replicated):": "(Replicated, version=2):\n    last: Annotated[Line, Since(2)] = Line(count=2)",
        "key: int, order: Order": "key: int, order: Order, line: Annotated[Line, Since(2)] = Line(count=3)",
        "# put": "self.last = line",
    }
    old, new = load(PROGRAM), load(PROGRAM, edits)
    replica = Replica(old.Shop, format=7)
    call = entry(replica, "put", signature_of(old.Shop.put).write((1, old.Order()), {}))
    await upgraded(replica, new.Shop)
    replica.apply(call)
    await replica.upgrade(2)
    assert described(replica.state.last) == described(new.Line(count=2))

    replica.apply(call)
    assert described(replica.state.last) == described(new.Line(count=3))
    fingerprint_of(versions_of(new.Shop), failures := {})
    assert not failures


def test_pydantic_is_not_hashed_even_if_it_is_installed_beside_the_application(
    load: Load, monkeypatch: pytest.MonkeyPatch
) -> None:
    module = load(PROGRAM, {"# put": "order.model_copy()"})
    expected = hashes_of(module, "put")
    monkeypatch.setattr(sys.modules["pydantic.main"], "__file__", module.__file__.replace(module.__name__, "main"))
    assert hashes_of(module, "put") == expected


def test_a_model_outside_the_declared_types_is_hashed_as_before(load: Load) -> None:
    helper = {
        "class Shop": "class Rule(BaseModel, frozen=True):\n    limit: int = 1\n\nclass Shop",
        "# put": "Rule()",
    }
    before, after = load(PROGRAM, helper), load(PROGRAM, helper, {"limit: int = 1": "limit: int = 2"})
    assert hashes_of(before, "put") == hashes_of(after, "put")
