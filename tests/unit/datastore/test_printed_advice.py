"""The markers and the migration that the error of a refused release prints work when they are pasted."""

import textwrap

import pytest

from raftify_ffi import WrongDirectory
from raftify_ffi._datastore.releases.advice import start_problems
from raftify_ffi._datastore.releases.merging import as_recorded
from raftify_ffi._datastore.state.schema import own_schema
from support.replicated.datastore_sources import load, with_printed_markers, with_printed_migration
from support.replicated.datastores import Pair


def desk(records, fields, fill="pass", keywords=""):
    lines = [f"class Desk(Datastore{keywords}):", *fields, "@command", "def fill(self) -> None:", f"    {fill}"]
    return textwrap.dedent(records) + "\n" + "\n    ".join(lines) + "\n"


def user(*fields, head="@dataclass\nclass User:"):
    return "\n    ".join([head, *fields]) + "\n"


async def refusal(old, new):
    old_desk = load(old).Desk
    pair = Pair(old_desk)
    pair.call(old_desk.fill)
    previous = pair.leader, pair.follower
    with pytest.raises(WrongDirectory) as raised:
        await pair.restart(load(new).Desk)
    pair.leader, pair.follower = previous
    return pair, str(raised.value)


USERS = ["users: Table[str, User]"]
ANN = "self.users['a'] = User(id=1, nick='ann')"
HOME = "@dataclass\nclass Home:\n    town: str\n"
PETS = """
class Cat(pydantic.BaseModel):
    nick: Literal["cat"] = "cat"
class Dog(pydantic.BaseModel):
    nick: Literal["dog"] = "dog"
"""

# ---- renames ---------------------------------------------------------------------------------------------------------

#: A release, the names that the next one changes, and an expression that is true once that one has the markers.
RENAMES = {
    **{
        f"a field of a {kind}": (
            desk(user("nick: str", "id: int", head=head), USERS, ANN),
            {"nick": "name"},
            "desk.users['a'] == User(id=1, name='ann')",
        )
        for kind, head in {
            "dataclass": "@dataclass\nclass User:",
            "model": "class User(pydantic.BaseModel):",
            "Struct": "class User(msgspec.Struct, rename='upper'):",
            "NamedTuple": "class User(NamedTuple):",
            "TypedDict": "class User(TypedDict):",
        }.items()
    },
    "a field with a default and a constraint": (
        desk(user("id: int", "nick: Annotated[str, msgspec.Meta(max_length=3)] = ''"), USERS, ANN),
        {"nick": "name"},
        "desk.users['a'] == User(1, 'ann') and 'max_length=3' in str(User.__annotations__)",
    ),
    "an optional key": (
        desk(user("id: int", "nick: NotRequired[str]", head="class User(TypedDict):"), USERS, ANN),
        {"nick": "name"},
        "desk.users['a'] == {'id': 1, 'name': 'ann'}",
    ),
    "the tag of models": (
        desk(PETS, ["pets: Table[int, Cat | Dog]"], "self.pets[1] = Dog()"),
        {"nick": "kind"},
        "desk.pets[1] == Dog()",
    ),
    "a table with an index, a field, an outbox, and two levels of records": (
        desk(
            HOME + user("place: Home | None", "id: int"),
            ['people: Annotated[Table[str, User], Index("id")]', "count: int = 0", "mails: Outbox[str]"],
            "self.people['a'] = User(Home('Rome'), 1); self.count = 4",
        ),
        {"town": "city", "place": "home", "people": "users", "count": "total", "mails": "letters"},
        "(list(desk.users.by('id').scan()), desk.total) == ([('a', User(Home('Rome'), 1))], 4)",
    ),
    "two fields that their defaults tell apart": (
        desk("", ["low: int = 0", "high: int = 9"], "self.low, self.high = 2, 3"),
        {"low": "start", "high": "end"},
        "(desk.start, desk.end) == (2, 3)",
    ),
}


@pytest.mark.parametrize("edit", RENAMES)
async def test_a_rename_needs_only_the_printed_markers(edit):
    old, names, expected = RENAMES[edit]
    new = old
    for before, after in names.items():
        new = new.replace(before, after)
    pair, message = await refusal(old, new)

    module = load(with_printed_markers(new, message))
    await pair.restart(module.Desk)

    assert "A restart is then enough" in message
    assert pair.leader.compatibility.differences == []
    assert eval(expected, vars(module), {"desk": pair.state})


async def test_an_uncertain_marker_lists_its_candidates_and_is_invalid_until_it_is_completed():
    new = desk("", ["c: Table[int, int]", "d: Table[int, int]"])
    _, message = await refusal(desk("", ["a: Table[int, int]", "b: Table[int, int]"]), new)

    assert '    c: Annotated[Table[int, int], StoredAs(...)]  # "a" or "b", unless this field is new\n' in message
    with pytest.raises(TypeError, match="pass the name that the field had"):
        load(with_printed_markers(new, message))


@pytest.mark.parametrize("default", ["", " = ''"])
async def test_a_split_field_is_pointed_to_the_backfill(default):
    old = desk(user(f"name: str{default}"), USERS)
    _, message = await refusal(old, desk(user(f"first: str{default}", f"last: str{default}"), USERS))

    assert "To split a field, keep it for now, add the new ones, backfill them, and then retire it" in message


async def test_a_retired_field_is_no_candidate():
    old = desk(user("nick: str = ''", "pin: str = ''"), USERS)
    _, message = await refusal(old, desk(user("name: str = ''"), USERS, keywords=", retired=['User.pin']"))

    assert 'name: Annotated[str, StoredAs("nick")]\n' in message


async def test_retiring_is_offered_after_the_marker_and_works_too():
    old = desk(user("id: int", "nick: str = ''"), USERS, ANN)
    pair, message = await refusal(old, new := old.replace("nick", "name"))

    keyword = 'retired=["User.nick"]'
    assert message.index("StoredAs") < message.index(f"add `{keyword}` to the class Desk")
    await pair.restart(load(new.replace("Desk(Datastore", f"Desk(Datastore, {keyword}")).Desk)
    assert pair.state.users["a"].name == ""


async def test_a_rename_beside_another_change_goes_first():
    old = desk(user("id: int", "nick: str"), USERS)
    _, message = await refusal(old, desk(user("id: bytes", "name: str"), USERS))

    assert "rename first, because the other changes need more than a marker (Desk.users[…].id was int" in message
    assert "retired" not in message


def test_a_comparison_without_data_names_the_marker():
    old = desk(user("id: int", "nick: str"), USERS)
    previous, own = (own_schema(load(source).Desk) for source in (old, old.replace("nick", "name")))

    (problem,) = start_problems(as_recorded(previous.schema), own, 1)

    assert problem.endswith('if User.name was "nick", annotate it with `StoredAs("nick")`')


# ---- migrations ------------------------------------------------------------------------------------------------------

MODEL = "class User(pydantic.BaseModel):"
ALIASED = "nick: str = pydantic.Field('', alias='Nick')"

#: The old release, the new one, what the developer supplies, and an expression that is true after the migration.
MIGRATIONS = {
    "another type in a row, beside what is carried over": (
        desk(
            HOME + user("id: int", "home: Home"),
            [*USERS, "homes: Table[int, Home]", "count: int = 0"],
            "self.users['a'] = User(1, Home('Rome')); self.homes[1] = Home('Oslo'); self.count = 4",
        ),
        desk(
            HOME + user("id: str", "home: Home", "age: int = 3"),
            [*USERS, "homes: Table[int, Home]", "count: int = 0", "notes: Table[int, str]", "more: int = 5"],
        ),
        {"id=...": "id=str(row.id)"},
        "(desk.users['a'], desk.homes[1].town, desk.count, len(desk.notes), desk.more)"
        " == (User('1', Home('Rome')), 'Oslo', 4, 0, 5)",
    ),
    "a model with an alias": (
        desk(user("id: int", ALIASED, head=MODEL), USERS, "self.users['a'] = User(id=1, Nick='ann')"),
        desk(user("id: str", ALIASED, head=MODEL), USERS),
        {"id=...": "id=str(row.id)"},
        "desk.users['a'] == User(id='1', Nick='ann')",
    ),
    "a removed field without a default, at version 2": (
        desk(user("id: int", "nick: str"), USERS, ANN, ", name='Office', version=2"),
        desk(user("id: int"), USERS, keywords=", name='Office', version=2"),
        {},
        "desk.users['a'] == User(1)",
    ),
    "other keys, and a field of the class": (
        desk("", ["prices: Table[int, int]", "count: int = 0"], "self.prices[1] = 5"),
        desk("", ["prices: Table[str, int]", "count: str = ''"]),
        {"[...]": "[str(key)]", "...  # from old.count": "str(old.count)"},
        "(dict(desk.prices), desk.count) == ({'1': 5}, '0')",
    ),
    "another name and another type": (
        desk(user("id: int", "nick: str = ''"), USERS, ANN),
        desk(user("id: int", "name: bytes = b''"), USERS),
        {"name=...": "name=row.nick.encode()"},
        "desk.users['a'] == User(1, b'ann')",
    ),
    "a renamed value": (
        desk("", ["states: Table[int, Literal['open']]"], "self.states[1] = 'open'"),
        desk("", ["states: Table[int, Literal['active']]"]),
        {"= ...": "= 'active'"},
        "dict(desk.states) == {1: 'active'}",
    ),
}


@pytest.mark.parametrize("edit", MIGRATIONS)
async def test_the_printed_migration_keeps_the_data(edit):
    old, new, supplied, expected = MIGRATIONS[edit]
    pair, message = await refusal(old, new)
    source = with_printed_migration(new, message, old)
    for placeholder, value in supplied.items():
        assert placeholder in source
        source = source.replace(placeholder, value)

    module = load(source)
    await pair.restart(module.Desk)
    assert pair.leader.activation.obstacle_to_next_version() == ""
    await pair.upgrade(pair.leader.interface.version + 1)

    assert eval(expected, vars(module), {"desk": pair.state})
    await pair.assert_equal()


async def test_a_migration_that_may_drop_a_table_fails_until_it_is_completed():
    old, new = desk("", ["a: Table[int, int]"], "self.a[1] = 2"), desk("", ["b: Table[int, str]"])
    pair, message = await refusal(old, new)
    await pair.restart(load(with_printed_migration(new, message, old)).Desk)

    with pytest.raises(TypeError, match="ellipsis"):
        await pair.upgrade(2)
    assert dict(pair.state.a) == {1: 2}
