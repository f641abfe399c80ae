"""Declaring and using the indexes of a datastore, on an object without a node."""

import copy
import enum
import math
import pickle
import random
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import BaseModel

from raftify_ffi import Datastore, Index, Refused, Replicated, Table, Timed, Unique, UniqueViolation, command


@dataclass
class User:
    email: str | None
    team: str = "red"
    age: int = 0
    tags: list[str] = field(default_factory=list)


class Desk(Datastore, Timed):
    users: Annotated[Table[int, User], Unique("email"), Index("team", "age")]
    former: Table[int, User]

    @command
    def add(self, key: int, email: str | None) -> None:
        self.users[key] = User(email)
        self.alarms.set(str(key), 10)


def in_command(desk, body):
    """Runs a function as a command of the object."""
    return desk.raft._bound(lambda _: body(), desk)()


def class_with(annotation, base=Datastore):
    return type("Shop", (base,), {"__annotations__": {"rows": annotation}})


def desk_with(*emails):
    desk = Desk()
    desk.users = {key: User(email) for key, email in enumerate(emails)}
    return desk


# ---- declarations ----------------------------------------------------------------------------------------------------


@dataclass
class Misplaced:
    email: Annotated[str, Unique("email")]


class Guest(NamedTuple):
    email: str


class OwnTable(Table[TypeVar("K"), TypeVar("V")]):
    pass


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (Annotated[Table[int, User], Index("mail")], "mail, which is not a field of User; use one of email, team"),
        (Annotated[Table[int, User], Index("tags")], r"tags, which is list\[str\]; an indexed field must be str"),
        (Annotated[Table[int, User], Index("team.name")], "team.name, but team is not a record"),
        (Annotated[Table[int, str], Index("email")], "needs rows with named fields"),
        (Annotated[Table[int, User], Index("age"), Unique("age")], 'has two indexes on "age"'),
        (Annotated[Table[int, User], Unique], "has Unique, which must annotate a whole table"),
        (Annotated[Table[int, User], [Unique("email"), Index("age")]], "must annotate a whole table"),
        (Annotated[Table[int, User | Guest], Index("email")], "make the records of the union tagged Structs"),
        (Annotated[OwnTable[int, User], Index("age")], "is a subclass of Table, .* declare it as a Table"),
        (OwnTable[int, User], "is a subclass of Table"),
        (Table[int, Annotated[User, Index("age")]], "must annotate a whole table"),
        (Annotated[str, Index("age")], "must annotate a whole table"),
        (Table[int, Misplaced], r'Misplaced\.email has Unique\("email"\), which must annotate a whole table'),
    ],
)
def test_a_wrong_declaration_names_the_field_and_the_fix(annotation, text):
    with pytest.raises(TypeError, match=rf"Shop\.rows.*{text}"):
        class_with(annotation)


@pytest.mark.parametrize("fields", [(), (["a", "b"],), ("a", "a")])
def test_an_index_takes_distinct_names(fields):
    with pytest.raises(TypeError, match=r"takes the names|repeats a field"):
        Index(*fields)


def test_only_a_datastore_has_indexes():
    with pytest.raises(TypeError, match=r'Shop\.rows has Index\("age"\), but only a datastore can have indexes'):
        class_with(Annotated[Table[int, User], Index("age")], Replicated)


@pytest.mark.parametrize(
    ("lookup", "text"),
    [
        (lambda desk: desk.former.by("email"), r'Desk\.former has no indexes.*Index\("email"\)'),
        (lambda desk: desk.users.by("team"), r'no index on "team"; use by\("email"\) or by\("team", "age"\), or add'),
        (lambda desk: desk.users.by("team", "age").get("red", 1), r'needs Unique\("team", "age"\)'),
        (lambda desk: desk.users.by("email").get("a", None), "one argument for each field"),
        (lambda desk: desk.users.by("email").get(5), "invalid value for email in .*expected str, got int"),
        (lambda desk: desk.users.by("email").scan(prefix=5), "a tuple of whole values"),
        (lambda desk: desk.users.by("email").scan(prefix=b"a"), "invalid prefix for email in .*expected str"),
        (lambda desk: desk.users.by("email").count(("a", "b")), "invalid start .* has 2 values"),
        (lambda desk: desk.users.by("team", "age").scan_keys(after=(1,)), r"\(row.team, row.age, key\)"),
    ],
)
def test_a_wrong_lookup_says_what_to_write(lookup, text):
    with pytest.raises(TypeError, match=text):
        lookup(Desk())


# ---- types -----------------------------------------------------------------------------------------------------------


class Level(enum.Enum):
    HIGH = 300
    LOW = -1


NOON = datetime(2027, 10, 31, 12, tzinfo=UTC)
TWICE = datetime(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Paris"))
EAST = timezone(timedelta(hours=5))
DECIMALS = [
    "-Inf",
    "-1e30",
    "-10",
    "-1.5",
    "-1",
    "-0.01",
    "0",
    "1e-40",
    "1",
    f"1.{'0' * 40}1",
    "1.5",
    "10",
    "Inf",
    "NaN",
]

#: The values of each type, in ascending order.
SORTED_VALUES = [
    (str, ["", "\0", "\0\0", "\1", "a", "a\0", "ab", "é", "😀"]),
    (bytes, [b"", b"\0", b"\0\1", b"\0\xc1", b"\xff", b"\xff\xff"]),
    (int, [-(2**2000), -(2**1010), -(2**70), -256, -255, -1, 0, 1, 255, 256, 2**70, 2**1007, 2**1008, 2**2000]),
    (bool, [False, True]),
    (float, [-math.inf, -1.5, -5e-324, 0.0, 5e-324, 1.0, math.inf, math.nan]),
    (Decimal, list(map(Decimal, DECIMALS))),
    (int | float, [-2.5, -2, 0.1, 1, 2.0**53, 2**53 + 1, math.inf]),
    (UUID, [UUID(int=0), UUID(int=255), UUID(int=2**127)]),
    (date, [date.min, date(999, 1, 1), date(2027, 1, 2), date.max]),
    (
        datetime,
        [
            datetime.min.replace(tzinfo=EAST),
            TWICE,
            TWICE.replace(fold=1),
            NOON.replace(tzinfo=EAST),
            NOON,
            NOON + timedelta(microseconds=1),
            datetime.min,
            datetime(2000, 1, 1),
        ],
    ),
    (Level, [Level.LOW, Level.HIGH]),
    (Literal["b", "a", 7], [7, "a", "b"]),
    (tuple[str, int | None], [("a", None), ("a", 2), ("a", 10), ("ab", 0)]),
    (Annotated[str, msgspec.Meta(max_length=3)], ["a", "b"]),
]


@pytest.mark.parametrize(("kind", "values"), SORTED_VALUES, ids=[str(kind) for kind, _ in SORTED_VALUES])
def test_values_sort_after_none_and_can_be_looked_up(kind, values):
    row = make_dataclass("Row", [("value", kind | None), ("last", int)])
    rows = class_with(Annotated[Table[int, row], Index("value", "last")])().rows
    values = [None, *values]
    keys = random.Random(0).sample(range(len(values)), len(values))
    rows.update({key: row(value, key) for key, value in zip(keys, values)})

    index = rows.by("value", "last")
    assert list(index.scan_keys()) == keys
    for position, value in enumerate(values):
        assert list(index.scan_keys(prefix=(value,))) == [keys[position]]
        assert list(index.scan_keys(after=(value, keys[position], keys[position]))) == keys[position + 1 :]


@pytest.mark.parametrize(
    ("kind", "equal"),
    [
        (Decimal, [Decimal("10.0"), Decimal("10.00"), Decimal("1e1")]),
        (Decimal, [Decimal("0.0"), Decimal("-0")]),
        (float, [0.0, -0.0, 0]),
        (int | float, [1, 1.0]),
        (datetime, [NOON, NOON.astimezone(EAST), NOON.astimezone(TWICE.tzinfo)]),
    ],
)
def test_equal_values_are_one_value(kind, equal):
    row = make_dataclass("Row", [("value", kind)])
    rows = class_with(Annotated[Table[int, row], Index("value")])().rows
    rows.update(enumerate(map(row, equal)))
    assert [rows.by("value").count(prefix=(value,)) for value in equal] == [len(equal)] * len(equal)


class Model(BaseModel):
    zone: int = 0
    name: str


class Renamed(msgspec.Struct, rename="upper"):
    name: str


class Positional(msgspec.Struct, array_like=True, tag=True):
    tags: list[str] = []
    name: str = ""


class Named(NamedTuple):
    zone: int = 0
    name: str = ""


class Partial(TypedDict, total=False):
    name: str


class Cat(msgspec.Struct, tag=True):
    name: str


class Dog(msgspec.Struct, tag=True):
    name: str


@pytest.mark.parametrize("kind", [Model, Renamed, Positional, Named, Partial, Cat | Dog | None], ids=str)
def test_every_kind_of_record_can_be_indexed(kind):
    shop = class_with(Annotated[Table[str, kind], Unique("name")])()
    first, second = (kind, kind) if isinstance(kind, type) else (Cat, Dog)
    shop.rows.update(x=first(name="b"), y=second(name="a"))
    assert list(shop.rows.by("name").scan()) == [("y", second(name="a")), ("x", first(name="b"))]

    def rename():
        row = shop.rows.by("name").get("a")
        if kind is Named:
            shop.rows["y"] = row._replace(name="c")
        elif kind is Partial:
            row["name"] = "c"
        else:
            row.name = "c"
        assert list(shop.rows.by("name").scan_keys()) == ["x", "y"]

    in_command(shop, rename)


@pytest.mark.parametrize("kind", [Model, Renamed, Positional, Named, Partial, Cat | Dog], ids=str)
def test_the_field_of_a_nested_record_can_be_indexed(kind):
    inner = kind if isinstance(kind, type) else Dog
    row = make_dataclass("Row", [("owner", kind | None)])
    shop = class_with(Annotated[Table[int, row], Unique("owner.name")])()
    shop.rows.update({1: row(inner(name="b")), 2: row(inner(name="a")), 3: row(None), 4: row(None)})

    assert list(shop.rows.by("owner.name").scan_keys()) == [3, 4, 2, 1]
    assert shop.rows.by("owner.name").get("b") == row(inner(name="b"))
    with pytest.raises(UniqueViolation, match=r"the same owner\.name"):
        in_command(shop, lambda: setattr(shop.rows[3], "owner", inner(name="a")))


def test_a_key_with_a_dot_is_not_a_nested_field():
    rows = class_with(Annotated[Table[int, TypedDict("Row", {"a.b": int})], Unique("a.b")])().rows
    rows[1] = {"a.b": 5}
    assert rows.by("a.b").get(5) == {"a.b": 5}


@pytest.mark.parametrize(("kind", "row"), [(Partial, {}), (Cat | None, None)])
def test_a_missing_value_counts_as_none(kind, row):
    rows = class_with(Annotated[Table[int, kind], Index("name")])().rows
    rows[1] = row
    assert list(rows.by("name").scan(prefix=(None,))) == [(1, row)]


class Patch(msgspec.Struct):
    rank: int | msgspec.UnsetType = msgspec.UNSET


def test_an_unset_value_counts_as_none_also_in_a_lookup():
    rows = class_with(Annotated[Table[int, Patch], Unique("rank")])().rows
    rows.update({1: Patch(5), 2: Patch(), 3: Patch()})
    assert list(rows.by("rank").scan_keys(after=(rows[2].rank, 2))) == [3, 1]
    assert rows.by("rank").get(rows[2].rank) is None


# ---- ranges ----------------------------------------------------------------------------------------------------------


def index_of(kind, values):
    """The key of each row is the position of its value. The second field repeats it."""
    row = make_dataclass("Row", [("value", kind | None), ("last", int)])
    rows = class_with(Annotated[Table[int, row], Index("value", "last")])().rows
    rows.update({key: row(value, key) for key, value in enumerate(values)})
    return rows.by("value", "last")


@pytest.mark.parametrize(
    ("arguments", "keys"),
    [
        ({}, [0, 1, 2, 3, 4]),
        ({"stop": 2}, [2]),
        ({"start": 2}, [3]),
        ({"stop": math.nan}, []),
        ({"start": math.nan}, []),
        ({"prefix": (None,)}, [0, 1]),
        ({"prefix": (None,), "stop": 2}, []),
        ({"prefix": (None,), "stop": (None, 1)}, [0]),
        ({"prefix": (math.nan,), "start": (math.nan, 4)}, [4]),
        ({"start": (None,), "stop": 2}, [0, 1, 2]),
    ],
    ids=str,
)
def test_a_bound_excludes_none_and_nan_unless_the_scan_names_them(arguments, keys):
    index = index_of(float, [None, None, 1.0, 2.0, math.nan])
    assert list(index.scan_keys(**arguments)) == keys
    assert [key for key, _ in index.scan(**arguments, reverse=True)] == keys[::-1]
    assert index.count(**arguments) == len(keys)


def test_a_bound_excludes_none_within_a_tuple_only_where_that_decides():
    index = index_of(tuple[str, int | None], [None, ("a", None), ("b", None), ("b", 1), ("b", 2)])
    assert list(index.scan_keys(stop=(("b", 2),))) == [1, 3]


NAIVE_NOON = NOON.replace(tzinfo=None)


@pytest.mark.parametrize(("stored", "other"), [(NOON, NAIVE_NOON), (NAIVE_NOON, NOON)])
@pytest.mark.parametrize("bound", ["start", "stop"])
def test_a_naive_time_is_not_compared_with_an_aware_one(stored, other, bound):
    index = index_of(datetime, [None, stored - timedelta(days=1), stored])
    assert list(index.scan_keys(**{bound: stored})) == [2 if bound == "start" else 1]
    assert index.count(prefix=(other,)) == 0

    for lookup in (index.scan, index.scan_keys, index.count):
        with pytest.raises(TypeError, match=r"cannot compare a bound with Shop\.rows\[1\], because only one of"):
            list(lookup(**{bound: other}))


def test_only_the_times_that_a_bound_meets_must_be_of_its_kind():
    index = index_of(tuple[str, datetime], [("a", NAIVE_NOON), ("b", NOON)])
    assert list(index.scan_keys(stop=(("b", NOON),))) == [0]
    with pytest.raises(TypeError, match="cannot compare"):
        index.count(stop=(("a", NOON),))


@pytest.mark.parametrize("text", [str, str.encode])
def test_a_prefix_can_be_the_start_of_the_first_field(text):
    index = index_of(type(text("")), [None, *map(text, ["", "a", "a\0", "ab", "b"])])
    assert list(index.scan_keys(prefix=text("a"))) == [2, 3, 4]
    assert list(index.scan_keys(prefix=text("a"), stop=text("ab"))) == [2, 3]
    assert (index.count(prefix=text("")), index.count(prefix=(text("a"),))) == (5, 1)


# ---- in commands -----------------------------------------------------------------------------------------------------


def test_a_duplicate_undoes_the_command_and_names_the_field():
    desk = desk_with("ann")
    with pytest.raises(UniqueViolation, match=r"another row of Desk\.users has the same email") as caught:
        desk.add(5, "ann")

    error = caught.value
    assert isinstance(error, Refused) and "ann" not in str(error)
    assert (error.code, error.data) == ("raftify.unique_violation", {"table": "users", "fields": ["email"]})
    assert (list(desk.users), desk.alarms.fresh, desk.users.by("email").count()) == ([0], {}, 1)


def test_none_is_never_a_duplicate_and_get_never_finds_it():
    desk = desk_with(None)
    assert desk.users.by("email").get(None) is None
    desk.add(1, None)
    assert list(desk.users.by("email").scan_keys(prefix=(None,))) == [0, 1]


def test_existing_duplicates_can_be_listed_edited_and_deleted():
    desk = desk_with("ann", "ann", "ann")
    by_email = desk.users.by("email")
    with pytest.raises(UniqueViolation, match=r"several rows of Desk\.users have this email"):
        by_email.get("ann")
    assert list(by_email.scan_keys(prefix=("ann",))) == [0, 1, 2]

    def replace_one():
        del desk.users[0]
        desk.users[3] = User("ann")

    with pytest.raises(UniqueViolation):
        in_command(desk, replace_one)

    in_command(desk, lambda: setattr(desk.users[0], "age", 30))
    in_command(desk, lambda: desk.users.pop(1))
    in_command(desk, lambda: setattr(desk.users[2], "email", "bob"))
    assert by_email.get("ann") == User("ann", age=30)


def test_assigning_a_table_with_duplicates_is_rejected():
    desk = desk_with("ann")
    desk.former = {1: User("bob"), 2: User("bob")}
    with pytest.raises(UniqueViolation):
        in_command(desk, lambda: setattr(desk, "users", desk.former))

    del desk.former[1]
    in_command(desk, lambda: setattr(desk, "users", desk.former))
    assert list(desk.users.by("email").scan()) == [(2, User("bob"))]


def test_a_lookup_returns_the_held_row_and_follows_it_back_and_forth():
    desk = desk_with("ann")

    def edit():
        by_email, user = desk.users.by("email"), desk.users[0]
        assert by_email.get("ann") is user
        user.email = "bob"
        copy.copy(desk.users)  # this stores the row
        user.email = "ann"
        assert (by_email.get("ann"), by_email.get("bob")) == (user, None)

    in_command(desk, edit)


def test_a_lookup_encodes_only_the_rows_whose_indexed_fields_have_changed():
    desk = desk_with("ann", "bob")

    def edit():
        desk.users[0].tags = None  # invalid for now
        assert desk.users.by("email").get("bob").email == "bob"
        desk.users[0].tags = ["valid"]

        desk.users[1].email = 5
        with pytest.raises(TypeError, match=r"a value of Desk\.users must be a valid"):
            desk.users.by("email").get("ann")
        desk.users[1].email = "cy"

    in_command(desk, edit)
    assert desk.users.by("email").get("cy") == User("cy")


def test_a_lookup_follows_a_list_that_stands_in_for_a_tuple():
    row = make_dataclass("Row", [("place", tuple[int, int])])
    shop = class_with(Annotated[Table[int, row], Unique("place")])()
    shop.rows[1] = row((0, 0))

    def move():
        shop.rows[1].place = [0, 0]
        for step in (1, 2):
            shop.rows[1].place[0] = step
            assert shop.rows.by("place").get((step, 0)) is shop.rows[1]

    in_command(shop, move)


def test_a_scan_skips_a_row_that_the_loop_has_moved_out_of_its_range():
    desk = desk_with("a", "b", "c", "d")

    def visit():
        for key, _ in desk.users.by("team", "age").scan(prefix=("red",)):
            desk.users[1].team = "blue"
            desk.users.pop(2, None)
            yield key

    assert in_command(desk, lambda: list(visit())) == [0, 3]


def test_a_scan_ends_when_the_loop_clears_the_table():
    desk = desk_with("a", "b")
    assert in_command(desk, lambda: [desk.users.clear() for _ in desk.users.by("email").scan()]) == [None]


def test_a_constructor_can_look_rows_up():
    class Seeded(Desk):
        def __init__(self) -> None:
            self.users[1] = User("ann")
            self.users.by("email").get("ann").email = "bob"
            self.users.by("email").get("bob").age = 30

    assert list(Seeded().users.by("team", "age").scan_keys(("red", 30))) == [1]


@pytest.mark.parametrize("duplicate", [copy.deepcopy, lambda desk: pickle.loads(pickle.dumps(desk))])
def test_a_copy_has_indexes_of_its_own(duplicate):
    desk = desk_with("ann")
    desk.add(1, "bob")
    other = duplicate(desk)
    other.add(2, "cy")
    assert (desk.users.by("email").count(), other.users.by("email").count()) == (2, 3)
