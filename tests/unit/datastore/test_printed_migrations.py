"""The migration that the error of a refused release prints works when it is pasted."""

import importlib
import sys
import textwrap

import pytest

from raftify_ffi import UniqueViolation, WrongDirectory
from support.replicated.datastore_sources import HEADER, load, with_printed_migration
from support.replicated.datastores import Pair


def desk(records, fields, fill="pass", keywords=""):
    lines = [f"class Desk(Datastore{keywords}):", *fields, "@command", "def fill(self) -> None:", f"    {fill}"]
    return textwrap.dedent(records) + "\n" + "\n    ".join(lines) + "\n"


USERS = ["users: Table[str, User]"]
COLOR = "class Color(enum.Enum):\n    RED = {}\n    BLUE = {}\n"
ADDRESS = "@dataclass\nclass Address:\n    city: str\n"
UNSET = "class User(msgspec.Struct):\n    {}: str\n    age: int | msgspec.UnsetType = msgspec.UNSET\n"
SHAPES = """
class Circle(msgspec.Struct, tag=True):
    radius: int
class Point(NamedTuple):
    x: {}
"""

#: The old release, the new one, an expression that is true after the migration, and any releases in between.
EDITS = {
    "a renamed field": (
        desk(
            ADDRESS + "@dataclass\nclass User:\n    home: Address\n    born: date\n    nick: str = ''",
            [*USERS, "homes: Table[int, Address]", "count: int = 0"],
            "self.users['a'] = User(Address('Rome'), date(2000, 1, 2), 'ann'); self.homes[1] = Address('Oslo'); self.count = 4",
        ),
        desk(
            ADDRESS + "@dataclass\nclass User:\n    home: Address\n    born: date\n    name: str = ''",
            [*USERS, "homes: Table[int, Address]", "count: int = 0"],
        ),
        "(desk.users['a'], desk.homes[1], desk.count) == (User(Address('Rome'), date(2000, 1, 2), 'ann'), Address('Oslo'), 4)",
    ),
    "a renamed table, at version 2": (
        desk(ADDRESS, ["homes: Table[int, Address]"], "self.homes[1] = Address('Oslo')", ", name='Office', version=2"),
        desk(ADDRESS, ["places: Table[int, Address]"], keywords=", name='Office', version=2"),
        "dict(desk.places) == {1: Address('Oslo')}",
    ),
    "a renamed field of the class": (
        desk("", ["count: int = 0"], "self.count = 4"),
        desk("", ["total: int = 0"]),
        "desk.total == 4",
    ),
    "other scalars, with additions": (
        desk("", ["prices: Table[int, int | None]", "count: int = 0"], "self.prices.update({1: 5, 2: None})"),
        desk("", ["prices: Table[str, Decimal | None]", "count: str = ''", "notes: Table[int, str]", "more: int = 3"]),
        "(dict(desk.prices), desk.count, len(desk.notes), desk.more) == ({'1': Decimal(5), '2': None}, '0', 0, 3)",
    ),
    "a nested model with an alias": (
        desk(
            """
            class Pet(pydantic.BaseModel):
                age: int
            class User(pydantic.BaseModel):
                pets: dict[str, list[Pet]]
                seen: datetime | None = None
            """,
            USERS,
            "self.users['a'] = User(pets={'cats': [Pet(age=3)]})",
        ),
        desk(
            """
            class Pet(pydantic.BaseModel):
                age: str = pydantic.Field(alias="Age")
            class User(pydantic.BaseModel):
                pets: dict[str, list[Pet]]
                seen: datetime | None = None
            """,
            USERS,
        ),
        "desk.users['a'].pets['cats'][0].age == '3'",
    ),
    "a renumbered enum": (
        desk(COLOR.format(1, 2), ["colors: Table[int, Color]"], "self.colors[1] = Color.RED"),
        desk(COLOR.format(2, 1), ["colors: Table[int, Color]"]),
        "desk.colors[1] is Color.RED",
    ),
    "a renamed value": (
        desk("", ["states: Table[int, Literal['open', 'done']]"], "self.states[1] = 'open'; self.states[2] = 'done'"),
        desk("", ["states: Table[int, Literal['active', 'done']]"]),
        "dict(desk.states) == {1: 'active', 2: 'done'}",
    ),
    "tagged and array records": (
        desk(
            SHAPES.format("int"), ["shapes: Table[int, Circle]", "at: Point = Point(0)"], "self.shapes[1] = Circle(2)"
        ),
        desk(
            SHAPES.format("float").replace("radius: int", "size: int"),
            ["shapes: Table[int, Circle]", "at: Point = Point(0.0)"],
        ),
        "(desk.shapes[1].size, repr(desk.at)) == (2, 'Point(x=0.0)')",
    ),
    "a rename beside an unset field": (
        desk(UNSET.format("nick"), USERS, "self.users['a'] = User('ann'); self.users['b'] = User('bob', 3)"),
        desk(UNSET.format("name"), USERS),
        "list(desk.users.values()) == [User('ann'), User('bob', 3)]",
    ),
    "a rename after an addition that old rows lack": (
        desk("@dataclass\nclass User:\n    nick: str = ''", USERS, "self.users['a'] = User('ann')"),
        desk("@dataclass\nclass User:\n    name: str = ''\n    plan: str = 'paid'", USERS),
        "desk.users['a'] == User('ann', 'free')",
        desk("@dataclass\nclass User:\n    nick: str = ''\n    plan: str = 'free'", USERS),
    ),
    "a rename beside retired fields": (
        desk(
            "@dataclass\nclass User:\n    nick: str = ''\n    pin: str = ''",
            [*USERS, "count: int = 0", "old: int = 0"],
            "self.users['a'] = User('ann', '1234'); self.count = 4",
        ),
        desk(
            "@dataclass\nclass User:\n    name: str = ''",
            [*USERS, "total: int = 0"],
            keywords=", retired=['User.pin', 'old']",
        ),
        "(desk.users['a'], desk.total) == (User('ann'), 4)",
    ),
    "a retired field, which no addition inherits": (
        desk(
            "@dataclass\nclass User:\n    age: int\n    pin: str = ''",
            [*USERS, "keys: Table[int, str]"],
            "self.users['a'] = User(3, '1234'); self.keys[1] = 'secret'",
        ),
        desk(
            "@dataclass\nclass User:\n    age: float\n    bio: str = ''",
            [*USERS, "posts: Table[int, str]"],
            keywords=", retired=['User.pin', 'keys']",
        ),
        "(desk.users['a'], len(desk.posts)) == (User(3.0, ''), 0)",
    ),
    "a removed field without a default": (
        desk("@dataclass\nclass User:\n    id: int\n    nick: str", USERS, "self.users['a'] = User(1, 'ann')"),
        desk("@dataclass\nclass User:\n    id: int", USERS),
        "desk.users['a'] == User(1)",
    ),
}


async def refusal(old, new, between=()):
    old_desk = load(old).Desk
    pair = Pair(old_desk)
    pair.call(old_desk.fill)
    for source in between:
        await pair.restart(cls := load(source).Desk)
        pair.call(cls.fill)
    previous = pair.leader, pair.follower
    with pytest.raises(WrongDirectory) as raised:
        await pair.restart(load(new).Desk)
    pair.leader, pair.follower = previous
    return pair, str(raised.value)


@pytest.mark.parametrize("edit", EDITS)
async def test_the_printed_migration_keeps_the_data(edit):
    old, new, expected, *between = EDITS[edit]
    pair, message = await refusal(old, new, between)

    module = load(with_printed_migration(new, message))
    await pair.restart(module.Desk)
    assert pair.leader.activation.obstacle_to_next_version() == ""
    await pair.upgrade(pair.leader.interface.version + 1)

    assert eval(expected, vars(module), {"desk": pair.state})
    await pair.assert_equal()


@pytest.mark.parametrize(
    "record", ["@dataclass\nclass User:", "class User(pydantic.BaseModel):", "class User(NamedTuple):"]
)
async def test_the_printed_migration_also_fits_a_state_from_before_some_additions(record):
    first = COLOR.format(1, 2) + f"{record}\n    nick: str\n"
    empty = "field(default_factory=list)" if "dataclass" in record else "[]"
    added = [
        "age: int | None = None",
        "color: Color = Color.BLUE",
        "plan: Literal['a', 'b'] = 'b'",
        "rate: float = 0.5",
    ]
    second = first + "".join(f"    {line}\n" for line in [*added, f"tags: list[str] = {empty}"])
    fields = [*USERS, "is_open: bool = True", "ids: frozenset[int] = frozenset()"]
    old = desk(first, USERS, "self.users['a'] = User(nick='ann')")
    new = desk(second.replace("nick", "name"), fields)
    _, message = await refusal(old, new, [desk(second, fields)])

    old_desk, module = load(old).Desk, load(with_printed_migration(new, message))
    backup = Pair(old_desk)
    backup.call(old_desk.fill)
    await backup.restart(module.Desk)
    await backup.upgrade(2)
    assert (backup.state.users["a"], backup.state.is_open) == (module.User(name="ann"), True)


INDEXES = "from raftify_ffi import Index, Unique\n"
PREVIOUS_METHODS = """
    @command
    def add(self, key: str, mail: str) -> None:
        self.users[key] = UserV1(mail=mail, age=1)

    @command
    def grow(self, mail: str) -> int:
        self.users.by("mail").get(mail).age += 1
        return self.users.by("age", "mail").count(prefix=(2,))
"""


@pytest.mark.parametrize(
    "record", ["@dataclass\nclass User:", "class User(pydantic.BaseModel):", "class User(msgspec.Struct, tag='u'):"]
)
async def test_the_previous_commands_work_in_the_printed_class(record):
    records = f"{INDEXES}{record}\n    mail: str\n    age: int\n"
    old = desk(records, ['users: Annotated[Table[str, User], Unique("mail"), Index("age", "mail")]'])
    new = old.replace("mail", "email")
    pair, message = await refusal(old, new)

    source = with_printed_migration(new, message)
    module = load(source.replace("class Desk(", f"{PREVIOUS_METHODS}\nclass Desk("))
    await pair.restart(module.Desk)
    pair.call(module.DeskV1.add, "a", "ann@example.com")
    with pytest.raises(UniqueViolation):
        pair.call(module.DeskV1.add, "b", "ann@example.com")
    assert pair.call(module.DeskV1.grow, "ann@example.com") == 1

    await pair.upgrade(2)
    assert dict(pair.state.users) == {"a": module.User(email="ann@example.com", age=2)}


async def test_the_printed_class_leaves_out_indexes_that_its_rows_cannot_have():
    user = INDEXES + "@dataclass\nclass User:\n    id: int\n"
    users = 'users: Annotated[Table[str, User], Unique("id"), Index("tags"), Index("id", "plan")]'
    new = desk(user + "    tags: str\n    plan: str = ''", [users])
    pair, message = await refusal(desk(user + "    tags: list[str]", USERS), new)

    assert 'users: typing.Annotated[Table[str, UserV1], Unique("id")]\n' in message
    await pair.restart(load(with_printed_migration(new, message)).Desk)


async def test_the_printed_records_are_frozen_where_they_must_be():
    pin = "@dataclass(frozen=True)\nclass Pin:\n    at: int\n"
    fields = ["last: Pin = Pin(0)", "pins: Table[int, set[Pin]]"]
    new = desk("", ["last: int = 0", "pins: Table[int, int]"])
    pair, message = await refusal(desk(pin, fields, "self.pins[1] = {Pin(2)}"), new)

    await pair.restart(load(with_printed_migration(new, message)).Desk)
    assert [one.at for one in pair.state.pins[1]] == [2]


async def test_a_declaration_that_is_copied_from_the_source_keeps_its_default(tmp_path, monkeypatch):
    fields = ["size: Annotated[int, 'as written'] = 3"]
    pair = Pair(old := load(desk("", [*fields, "count: int = 0"])).Desk)
    pair.call(old.fill)

    (tmp_path / "desk_in_a_file.py").write_text(HEADER + desk("", [*fields, "total: int = 0"]))
    monkeypatch.syspath_prepend(tmp_path)
    try:
        with pytest.raises(WrongDirectory) as raised:
            await pair.restart(importlib.import_module("desk_in_a_file").Desk)
    finally:
        del sys.modules["desk_in_a_file"]
    assert f"{fields[0]}\n" in str(raised.value)


async def test_retiring_is_offered_second_and_works_too():
    old, new, _ = EDITS["a renamed field"]
    pair, message = await refusal(old, new)

    keyword = 'retired=["User.nick"]'
    assert message.index("before=DeskV1") < message.index(f"add `{keyword}` to the class Desk")
    await pair.restart(load(new.replace("Desk(Datastore", f"Desk(Datastore, {keyword}")).Desk)
    assert pair.state.users["a"].name == ""


async def test_retiring_is_not_offered_where_it_would_not_help():
    _, message = await refusal(*EDITS["a removed field without a default"][:2])
    assert "retired" not in message


async def test_a_value_that_cannot_be_derived_is_left_to_the_developer():
    _, message = await refusal(desk("", ["when: int = 0"]), desk("", ["when: date = date.min"]))
    assert "self.when = ...\n" in message
    assert "supply any value that is `...`" in message


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (
            desk("", ["a: Table[int, int]", "b: Table[int, int]"], "self.a[1] = 2"),
            desk("", ["c: Table[int, int]", "d: Table[int, int]"]),
        ),
        (desk("", ["a: int = 0"], "self.a = 2"), desk("", ["c: int = 0", "d: int = 0"])),
        (
            desk("@dataclass\nclass User:\n    a: int = 0\n    b: int = 0", USERS, "self.users['a'] = User(1, 2)"),
            desk("@dataclass\nclass User:\n    c: int = 0\n    d: int = 0", USERS),
        ),
    ],
    ids=["tables", "fields of the class", "fields of a record"],
)
async def test_a_migration_with_several_possible_renames_fails_until_they_are_decided(old, new):
    pair, message = await refusal(old, new)
    await pair.restart(load(with_printed_migration(new, message)).Desk)

    with pytest.raises(TypeError, match="ellipsis"):
        await pair.upgrade(2)
    assert pair.leader.interface.version == 1
