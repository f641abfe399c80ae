"""Added values, `on_activation`, changed defaults and migrations, on a state machine without a cluster."""

import pickle
from typing import Any

import pytest
from msgspec import convert, msgpack

from raftify_ffi import RaftError, Refused, Replicated
from raftify_ffi._calls.query_calls import question_of
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import signature_of, versions_of
from raftify_ffi._classes.versions.results import result_reader
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._formats import CARRY_OVER_FORMAT
from raftify_ffi._migrations.preflight import activation_obstacles
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.replicated.replica import Replica

SECOND = {"version=1": "version=2"}


async def deploy(replica: Replica, cls: Any) -> None:
    replica._make = cls
    await replica.restart()


# ---- added values

CHOICES = """
#marker
class State(Enum):
    HELD = "held"
    #member
Pay = Literal["cash"]
@dataclass
class Order:
    state: State
class Tagged(msgspec.Struct, tag=True):
    pay: Pay
class Other(msgspec.Struct, tag=True):
    pay: str
class Desk(Replicated):
    count: int = 0
    @command
    def visit(self) -> None: self.count += 1
class Shop(Replicated, version=1):
    kept: list[TYPE]
    rows: Table[int, State]
    desks: dict[State, Desk]
    def __init__(self): self.kept, self.rows, self.desks = [], Table(), {}
    @command
    def keep(self, value: TYPE) -> None: self.kept.append(value)
    @command
    def parse(self, text: str) -> None:
        self.kept.append(State(text))
        self.rows[0] = State(text)
"""
NEW_CHOICES = SECOND | {
    "#marker": '@Since(2).members("GONE")',
    "#member": 'GONE = "gone"',
    'Literal["cash"]': 'Annotated[Literal["cash", "card"], Since(2).values("card")]',
}


def refusal_of(replica: Replica, call: list[Any]) -> str:
    with pytest.raises(Refused) as caught:
        replica.apply(msgpack.encode(call))
    return caught.value.to_text()


@pytest.mark.parametrize(
    ("annotation", "old_value", "new_value"),
    [
        ("State", "held", "gone"),
        ("Pay | None", None, "card"),
        ("set[State]", ["held"], ["held", "gone"]),
        ("dict[Pay, str]", {"cash": "card"}, {"card": ""}),
        ("dict[str, Order]", {"gone": {"state": "held"}}, {"a": {"state": "gone"}}),
        ("tuple[str, Pay]", ["card", "cash"], ["", "card"]),
        ("Tagged | Other", {"type": "Other", "pay": "card"}, {"type": "Tagged", "pay": "card"}),
    ],
)
async def test_an_added_value_is_refused_as_by_the_old_code_until_it_is_active(
    load: Load, annotation: str, old_value: Any, new_value: Any
) -> None:
    old = load(CHOICES, {"TYPE": annotation}).Shop
    new = load(CHOICES, {"TYPE": annotation}, NEW_CHOICES).Shop
    assert hash_of(versions_of(new)[1]) == hash_of(versions_of(old)[1]) != hash_of(versions_of(new)[2])
    replica = Replica(old, format=5)
    calls = [["Shop", 1, "keep", {"value": new_value}], ["Desk", 1, "visit", {}, ["desks", "gone"]]]
    refusals = [refusal_of(replica, call) for call in calls]

    await deploy(replica, new)
    assert [refusal_of(replica, call) for call in calls] == refusals
    signature = signature_of(new.keep)
    values = [convert(one, signature.kinds["value"].annotation) for one in (old_value, new_value)]
    assert [signature.write_oldest((one,), {}, 1)[0] for one in values] == [1, 2]
    replica.apply(msgpack.encode(["Shop", 1, "keep", {"value": old_value}]))
    DeterministicMachine(old()).restore(await replica.snapshot())

    await replica.upgrade(2)
    for call in calls:
        replica.apply(msgpack.encode(call))
    await replica.restart()
    assert (len(replica.state.kept), len(replica.state.desks)) == (2, 1)


@pytest.mark.parametrize("annotation", ["Pay", "Pay | None", "Tagged", "State"])
def test_several_versions_can_add_values_to_one_type(load: Load, annotation: str) -> None:
    third = {
        "version=2": "version=3",
        '"card"]': '"card", "bill", "gift"]',
        'values("card")': 'values("card"), Since(3).values("bill"), Since(3).values("gift")',
        "class State": '@Since(3).members("LOST")\nclass State',
        '"gone"': '"gone"\n    LOST = "lost"',
    }
    edits = [{"TYPE": annotation}, NEW_CHOICES, third]
    newest = versions_of(load(CHOICES, *edits).Shop)
    for version in (1, 2):
        assert hash_of(newest[version]) == hash_of(versions_of(load(CHOICES, *edits[:version]).Shop)[version])


async def test_an_inactive_value_reaches_no_table_or_snapshot(load: Load) -> None:
    replica = Replica(load(CHOICES, {"TYPE": "State"}).Shop)
    await deploy(replica, new := load(CHOICES, {"TYPE": "State"}, NEW_CHOICES).Shop)
    with pytest.raises(TypeError, match="GONE cannot be stored until version 2"):
        replica.call(new.parse, "gone")
    with pytest.raises(TypeError, match="GONE was stored before version 2"):
        await replica.snapshot()
    await replica.upgrade(2)
    await replica.restart()


@pytest.mark.parametrize(
    ("mistake", "message"),
    [({'members("GONE")': 'members("gone")'}, "has: HELD, GONE"), ({'values("card")': 'values("x")'}, "must annotate")],
)
def test_a_marker_must_name_an_existing_value(load: Load, mistake: dict[str, str], message: str) -> None:
    with pytest.raises(TypeError, match=message):
        load(CHOICES, {"TYPE": "Pay"}, NEW_CHOICES, mistake)


# ---- on_activation, and the defaults of rows

NOTES = """
@dataclass
class Note:
    title: str
    #field
class Shelf(Replicated):
    rows: Table[int, Note]
    def __init__(self): self.rows = Table()
    #part
class Notes(Replicated, version=1):
    shelves: dict[str, Shelf]
    count: int = 1
    def __init__(self): self.shelves = {}
    @command
    def add(self, shelf: str) -> None:
        self.shelves[shelf] = Shelf()
        self.shelves[shelf].rows[0] = Note("a")
    #root
"""
PUBLIC = SECOND | {"#field": "public: Annotated[bool, Since(2)] = False"}
HOOKS = PUBLIC | {
    "#part": "@on_activation(2)\n    def publish(self): self.rows[0] = Note(self.rows[0].title + '!', True)",
    "#root": """@on_activation(2)
    def add_up(self):
        self.count += self.raft.version * sum(one.rows[0].public for one in self.shelves.values())
        #mistake""",
}


@pytest.mark.parametrize("mistake", ["1 / 0", "self.cuont = 1", "self.count = 'many'"])
async def test_a_failed_activation_changes_nothing_and_its_fix_runs_once(load: Load, mistake: str) -> None:
    replica = Replica(old := load(NOTES).Notes)
    for shelf in "ab":
        replica.call(old.add, shelf)
    await deploy(replica, load(NOTES, HOOKS, {"#mistake": mistake}).Notes)
    with pytest.raises((ZeroDivisionError, AttributeError, TypeError)):
        await replica.upgrade(2)
    assert (replica.state.raft.version, replica.state.count, hasattr(replica.state, "cuont")) == (1, 1, False)

    await deploy(replica, (fixed := load(NOTES, HOOKS)).Notes)
    for _ in range(2):
        await replica.upgrade(2)
        await replica.restart()
    assert replica.state.count == 5
    assert [one.rows[0] for one in replica.state.shelves.values()] == [fixed.Note("a!", True)] * 2


@pytest.mark.parametrize("field", ["public: Annotated[bool, Since(2)] = True", "public: bool = True"])
async def test_older_rows_keep_the_default_that_their_field_was_added_with(load: Load, field: str) -> None:
    replica = Replica(old := load(NOTES).Notes)
    replica.call(old.add, "old")
    await deploy(replica, load(NOTES, PUBLIC).Notes)
    await replica.upgrade(2)
    await deploy(replica, new := load(NOTES, SECOND, {"#field": field}).Notes)
    replica.call(new.add, "new")
    await replica.restart()

    shelves = replica.state.shelves
    assert [one.rows[0].public for one in shelves.values()] == [False, True]
    shelves["new"].rows = pickle.loads(pickle.dumps(shelves["old"].rows))
    assert shelves["new"].rows[0].public is False


# ---- migrations

MIGRATION = """
class StateV1(Enum):
    HELD = 1
class State(Enum):
    HELD = 1
    PAID = 2
class Swapped(Enum):
    PAID = 1
    HELD = 2
@dataclass
class OrderV1:
    state: StateV1
    paid: bool = False
@dataclass
class Order:
    state: State | None
    paid: bool = False
    tags: list[str] = field(default_factory=list)
class Shorter(NamedTuple):
    state: State
@dataclass
class Renamed:
    state: State
    is_paid: bool = False
@dataclass
class Random(OrderV1):
    id: UUID = field(default_factory=uuid4)
class DeskV1(Replicated, name="Desk"):
    state: StateV1 = StateV1.HELD
class Desk(Replicated):
    state: State = State.PAID
    def __eq__(self, other): return self.state == other
ORDER = OrderV1(StateV1.HELD, True)
class ShopV1(Timed, name="Shop"):
    value: OLD
    @command
    def fill(self) -> None:
        self.value = VALUE
        self.alarms.set("a", 60.0)
    def __init__(self):
        super().__init__()
        self.value = EMPTY
class Shop(Timed, version=2, before=ShopV1):
    value: NEW
    extra: int = 7
    def __init__(self):
        super().__init__()
        self.value = EMPTY
    #upgrade
"""


async def before_migration(module: Any, format: int = CARRY_OVER_FORMAT) -> Replica:
    replica = Replica(module.ShopV1, format=format)
    replica.call(module.ShopV1.fill)
    await deploy(replica, module.Shop)
    return replica


def migration(old: str, new: str, value: str = "{}", upgrade: str = "") -> dict[str, str]:
    method = f"def upgrade(self, old): {upgrade}" if upgrade else ""
    return {"OLD": old, "NEW": new, "VALUE": value, "EMPTY": "{}", "#upgrade": method}


@pytest.mark.parametrize("upgrade", ["", "pass", "self.value = old.value"])
@pytest.mark.parametrize(
    ("old", "new", "value", "expected"),
    [
        ("dict[int, OrderV1]", "dict[int, Order]", "{1: ORDER}", "{1: Order(State.HELD, True)}"),
        ("Table[int, OrderV1]", "Table[int, Order | None]", "{1: ORDER}", "{1: Order(State.HELD, True)}"),
        ("dict[int, OrderV1]", "Table[int, Order]", "{1: ORDER}", "{1: Order(State.HELD, True)}"),
        ("Table[int, OrderV1]", "dict[int, Shorter]", "{1: ORDER}", "{1: Shorter(State.HELD)}"),
        ("dict[StateV1, int | None]", "dict[State, float | None]", "{StateV1.HELD: 2}", "{State.HELD: 2.0}"),
        ("dict[int, set[Literal['a']]]", "dict[int, set[str]]", "{1: {'a'}}", "{1: {'a'}}"),
        ("dict[str, DeskV1]", "dict[str, Desk]", "{'a': DeskV1()}", "{'a': State.HELD}"),
    ],
)
async def test_a_migration_carries_over_equal_and_wider_types(
    load: Load, old: str, new: str, value: str, expected: str, upgrade: str
) -> None:
    module = load(MIGRATION, migration(old, new, value, upgrade))
    replica = await before_migration(module)
    await replica.upgrade(2)
    for _ in range(2):
        assert replica.state.value == eval(expected, vars(module))
        assert (replica.state.extra, list(replica.state.alarms.fresh)) == (7, ["a"])
        await replica.restart()


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("OrderV1", "Renamed"),
        ("OrderV1", "Random"),
        ("State", "StateV1"),
        ("StateV1", "Swapped"),
        ("int | None", "int"),
        ("int", "Annotated[int, msgspec.Meta(ge=0)]"),
    ],
)
def test_any_other_type_must_be_set_by_upgrade(load: Load, old: str, new: str) -> None:
    types = f"dict[int, {old}]", f"dict[int, {new}]"
    with pytest.raises(TypeError, match=r"set `self\.value`"):
        load(MIGRATION, migration(*types))
    assert "does not set value" in activation_obstacles(load(MIGRATION, migration(*types, upgrade="pass")).Shop)[2]
    for upgrade in ("self.value = {}", "self.__init__()", "setattr(self, 'value', {})"):
        assert not activation_obstacles(load(MIGRATION, migration(*types, upgrade=upgrade)).Shop)


@pytest.mark.parametrize(("format", "left"), [(5, 2), (CARRY_OVER_FORMAT, 1)])
async def test_a_failed_upgrade_is_undone_only_in_the_new_format(load: Load, format: int, left: int) -> None:
    edits = migration("dict[int, int]", "dict[int, str]", "{1: 1}", "old.value[1] += 1")
    replica = await before_migration(load(MIGRATION, edits), format)
    with pytest.raises(AttributeError, match=f"does not set {'alarms' if format == 5 else 'value'}; version 1 stays"):
        await replica.upgrade(2)
    assert replica.state.value == {1: left}


async def test_what_upgrade_converts_in_place_is_not_converted_again(load: Load) -> None:
    upgrade = "old.value.update({1: Order(State.PAID, tags=['a']), 2: None}); self.value = old.value"
    module = load(MIGRATION, migration("dict[int, OrderV1]", "dict[int, Order | None]", "{1: ORDER}", upgrade))
    replica = await before_migration(module)
    await replica.upgrade(2)
    assert replica.state.value == {1: module.Order(module.State.PAID, tags=["a"]), 2: None}


def test_an_upgrade_that_sets_an_undeclared_field_is_not_proposed(load: Load) -> None:
    shop = load(MIGRATION, migration("dict[int, int]", "dict[int, int]", upgrade="self.extar = 1")).Shop
    assert "sets the undeclared field extar" in activation_obstacles(shop)[2]


@pytest.mark.parametrize(
    ("version", "method", "is_stray"),
    [
        (2, "def upgrade(self, old): self.count *= 2", True),
        (3, "def upgrade(self, old): self.shelves['a'].rows[0] = Note('', public=True)", True),
        (3, "def upgrade(self, old): self.count = old.count", False),
        (2, "def upgrade(self, note): note.public = True\n    def other(self): self.upgrade(None)", False),
    ],
)
def test_only_an_upgrade_that_is_meant_for_the_next_version_needs_before(
    load: Load, version: int, method: str, is_stray: bool
) -> None:
    notes = load(NOTES, PUBLIC, {"2": str(version)}, {"#root": method}).Notes
    assert list(activation_obstacles(notes)) == [version] * is_stray


def with_query(result: str) -> dict[str, str]:
    return migration("dict[int, int]", "dict[int, int]") | {
        "    @command\n": "    @query\n    def order(self) -> OrderV1: return ORDER\n    @command\n",
        "extra: int = 7": f"@query\n    def order(self) -> {result}: return {result}(State.HELD)",
    }


def ask(replica: Replica, method: Any) -> Any:
    question = question_of(method, (), {})
    while True:
        try:
            return question.read(replica.machine.query(question.write()))
        except Refused as refusal:
            if not question.asks_again(refusal):
                raise


async def test_each_caller_gets_its_own_classes_on_both_sides_of_a_migration(load: Load) -> None:
    module = load(MIGRATION, with_query("Order"))
    replica = await before_migration(module)
    assert ask(replica, module.Shop.order) == module.Order(module.State.HELD, True)
    await replica.upgrade(2)
    assert ask(replica, module.ShopV1.order) == module.OrderV1(module.StateV1.HELD)

    module = load(MIGRATION, with_query("Renamed"))
    with pytest.raises(Refused, match=r"call ShopV1\.order of the class for version 1 instead"):
        result_reader(module.Shop.order, signature_of(module.ShopV1.order), 1)


def test_the_advice_to_write_upgrade_tells_two_classes_of_one_name_apart() -> None:
    old = type("Shop", (Replicated,), {"__module__": "shop_v1"})
    with pytest.raises(
        TypeError, match=r"does not exist in shop_v1\.Shop; define `def upgrade\(self, old: shop_v1\.Shop\)"
    ):

        class Shop(Replicated, version=2, before=old):
            total: int


@pytest.mark.parametrize("field", ["is_paid: bool = False", ""], ids=["renamed", "removed"])
async def test_an_old_client_never_reads_its_default_for_a_lost_field(load: Load, field: str) -> None:
    edits = with_query("Renamed") | {"is_paid: bool = False": field}
    module = load(MIGRATION, edits)
    replica = await before_migration(module)
    await replica.upgrade(2)
    for shop in (module.Shop, load(MIGRATION, edits, {", before=ShopV1": ""}).Shop):
        await deploy(replica, shop)
        with pytest.raises(RaftError, match=r"OrderV1\.paid was renamed or removed"):
            ask(replica, module.ShopV1.order)


@pytest.mark.parametrize("decorator", ["", "@command"])
async def test_marking_on_alarm_does_not_change_whether_it_is_a_command(load: Load, decorator: str) -> None:
    program = "class Bell(Timed, version=1):\n    #marker\n    def on_alarm(self, name: str) -> None: ..."
    replica = Replica(load(program, {"#marker": decorator}).Bell)
    await deploy(replica, load(program, SECOND, {"#marker": "@command(changed=2)"}).Bell)
    await replica.upgrade(2)
    await replica.restart()
    assert ("on_alarm" in replica.machine.interface.commands) == bool(decorator)


BELL = """
class Bell(Timed):
    #part
    def on_alarm(self, name: str) -> None: ...
class Tower(Timed, version=1):
    #field
    #root
    def on_alarm(self, name: str) -> None: ...
"""
ADDED_BELL = SECOND | {"#field": "bell: Annotated[Bell, Since(2)]"}


@pytest.mark.parametrize("marker", [2, 3])
async def test_the_handler_of_an_added_part_is_a_command_unless_it_was_marked_later(load: Load, marker: int) -> None:
    replica = Replica(load(BELL).Tower)
    marked = {"version=2": f"version={marker}", "#part": f"@command(changed={marker})"}
    await deploy(replica, load(BELL, ADDED_BELL, marked).Tower)
    await replica.upgrade(marker)
    assert ("bell.on_alarm" in replica.machine.interface.part_commands) == (marker == 2)


def test_handlers_that_are_marked_in_different_releases_keep_the_older_hashes(load: Load) -> None:
    edits = [
        ADDED_BELL,
        {"version=2": "version=3", "#part": "@command(changed=3)"},
        {"version=3": "version=4", "#root": "@command(changed=4)", "changed=3": "changed=4"},
    ]
    machines = [DeterministicMachine(load(BELL, *edits[:count]).Tower()) for count in (1, 2, 3)]
    for machine in machines:
        version, announced = machine.facts.supported_versions[-1]
        assert machine.facts.possible_hashes[version] == {announced}
        assert announced in machines[-1].facts.possible_hashes[version]


def test_a_version_that_no_marker_names_is_not_proposed(load: Load) -> None:
    fourth = [PUBLIC, {"version=2": "version=4"}]
    obstacles = activation_obstacles(load(NOTES, *fourth, {"@command": "@command(changed=4)"}).Notes)
    assert list(obstacles) == [3] and "its migration may have been removed" in obstacles[3]
    assert not activation_obstacles(load(NOTES, *fourth, {"@command": "@command(changed=(3, 4))"}).Notes)
