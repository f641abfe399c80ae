"""Fields that are added with a factory, and fields that become required once every row has a value."""

import pytest

from raftify_ffi import Refused, WrongDirectory
from raftify_ffi._formats import NARROWED_MIGRATION_FORMAT
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair

DESK = """
{records}
{head}:
    name: str
    {field}

class Desk(Datastore{keywords}):
    users: Table[int, User]
    {others}

    @command
    def put(self, key: int, user: User) -> User:
        self.users[key] = user
        return user

    @command
    def run(self, code: str) -> None:
        exec(code)
"""
DATACLASS, MODEL, STRUCT = (
    "@dataclass\nclass User",
    "class User(BaseModel, arbitrary_types_allowed=True)",
    "class User(Struct)",
)
TYPED_DICT = "class User(TypedDict)"


def release(head, field="", records="", keywords="", others=""):
    return load(
        "import msgspec", DESK.format(head=head, field=field, records=records, keywords=keywords, others=others)
    )


# ---- factories -------------------------------------------------------------------------------------------------------

RECORDS = """
Role = enum.Enum("Role", ["GUEST", "ADMIN"])
TAGS = ["new"]
count = 0

def next_number():
    global count
    count += 1
    return count

@dataclass
class Settings:
    is_dark: bool = False
    tags: list[str] = field(default_factory=lambda: ["new"])

class Profile(BaseModel):
    settings: Settings = Field(default_factory=Settings)

class Limits(Struct):
    daily: int = 3

@dataclass
class Visit:
    at: datetime = field(default_factory=datetime.now)

@dataclass
class Stamped:
    id: str = ""

    def __post_init__(self):
        self.id = uuid4().hex

class Session(BaseModel):
    id: str = ""

    def model_post_init(self, context):
        self.id = uuid4().hex
"""
FACTORIES = {DATACLASS: "field", MODEL: "Field", STRUCT: "msgspec.field"}


def with_factory(head, annotation, factory):
    return release(head, f"added: {annotation} = {FACTORIES[head]}(default_factory={factory})", RECORDS)


@pytest.mark.parametrize("head", FACTORIES, ids=["dataclass", "model", "Struct"])
@pytest.mark.parametrize(
    ("annotation", "factory"),
    [
        ("Settings", "Settings"),
        ("Profile", "Profile"),
        ("Limits", "Limits"),
        ("Settings", "lambda: Settings(is_dark=True)"),
        ("dict[str, set[Role]]", "lambda: {'roles': {Role.GUEST}}"),
        ("list[str]", "list[str]"),
        ("Decimal", "Decimal"),
    ],
)
async def test_a_field_with_a_constant_factory_is_added_with_a_restart(head, annotation, factory):
    old, new = release(head), with_factory(head, annotation, factory)
    pair = Pair(old.Desk)
    pair.call(old.Desk.put, 1, old.User(name="ann"))
    await pair.restart(new.Desk)

    pair.call(old.Desk.put, 2, old.User(name="ann"))

    assert list(pair.state.users.values()) == [new.User(name="ann")] * 2
    await pair.restart(old.Desk)
    assert pair.call(new.Desk.put, 3, new.User(name="bob")) == new.User(name="bob")


async def test_old_rows_keep_the_first_result_of_a_factory():
    old, first = release(DATACLASS), with_factory(DATACLASS, "Settings", "Settings")
    pair = Pair(old.Desk)
    pair.call(old.Desk.put, 1, old.User("ann"))
    await pair.restart(first.Desk)
    pair.call(first.Desk.run, "self.users[2] = User('bob')")

    await pair.restart(with_factory(DATACLASS, "Settings", "lambda: Settings(is_dark=True)").Desk)

    assert not pair.state.users[1].added.is_dark


@pytest.mark.parametrize(
    ("annotation", "factory"),
    [
        ("Visit", "Visit"),
        ("list[Visit]", "lambda: [Visit()]"),
        ("Stamped", "Stamped"),
        ("Session", "Session"),
        ("int", "next_number"),
        ("int", "lambda: datetime.now().year"),
        ("list[str]", "lambda: list(TAGS)"),
    ],
)
async def test_a_factory_that_may_return_other_values_is_neither_recorded_nor_called(annotation, factory):
    new = with_factory(DATACLASS, annotation, factory)

    with pytest.raises(WrongDirectory, match="added without a constant default"):
        await Pair(release(DATACLASS).Desk).restart(new.Desk)
    assert new.count == 0


# ---- making a field required -----------------------------------------------------------------------------------------

#: The record, the field as it is added, the same once it is required, and a statement that backfills a row.
TIGHTENED = {
    "dataclass": (DATACLASS, "joined: int | None = None", "joined: int", "row.joined = 7"),
    "model": (MODEL, "joined: int | None = None", "joined: int", "row.joined = 7"),
    "TypedDict": (TYPED_DICT, "joined: NotRequired[int]", "joined: int", "row['joined'] = 7"),
    "UNSET": (STRUCT, "joined: int | msgspec.UnsetType = msgspec.UNSET", "joined: int", "row.joined = 7"),
    "Literal": (DATACLASS, "joined: Literal[0, 7] = 0", "joined: Literal[7]", "row.joined = 7"),
}


async def tightened(case, *backfilled):
    """Returns nodes that run a migration whose `before=` class requires the field. Rows 1 and 2 predate the field."""
    head, optional, required, backfill = TIGHTENED[case]
    first, second, third = (release(head, field) for field in ("", optional, required))
    pair = Pair(first.Desk)
    for key in (1, 2):
        pair.call(first.Desk.put, key, first.User(name="ann"))
    await pair.restart(second.Desk)
    for key in backfilled:
        pair.call(second.Desk.run, f"row = self.users[{key}]; {backfill}")

    records = f"import {third.__name__} as old"
    migrating = release(head, required, records, ", version=2, before=old.Desk", "count: int = 0")
    await pair.restart(migrating.Desk)
    return pair, second, third, migrating


@pytest.mark.parametrize("case", TIGHTENED)
async def test_a_backfilled_field_becomes_required_with_a_restart_and_blocks_no_migration(case):
    pair, optional, required, migrating = await tightened(case, 1, 2)
    for module in (required, optional, required):
        await pair.restart(module.Desk)
        assert list(pair.state.users.values()) == [module.User(name="ann", joined=7)] * 2

    await pair.restart(migrating.Desk)
    assert pair.leader.activation.obstacle_to_next_version() == ""
    await pair.upgrade(2)

    assert list(pair.state.users.values()) == [migrating.User(name="ann", joined=7)] * 2
    await pair.assert_equal()


@pytest.mark.parametrize("case", TIGHTENED)
async def test_a_row_that_the_backfill_has_missed_fails_its_own_calls_and_the_migration(case):
    pair, _, required, _ = await tightened(case, 1)

    with pytest.raises(Refused, match=r"users\[…\]\.joined .*raftify_cli table set"):
        pair.call(required.Desk.run, "self.users[2]")
    with pytest.raises(TypeError, match=r"stays active: the `before=` class \w+\.Desk cannot read Desk\.users\[2\]"):
        await pair.upgrade(2)

    pair.call(required.Desk.run, "del self.users[2]")
    await pair.upgrade(2)
    assert list(pair.state.users) == [1]


@pytest.mark.parametrize(
    ("wide", "narrow", "store", "where"),
    [
        ("level: int | None = 0", "level: int = 0", "self.level = None", r"Desk\.level,"),
        ("seen: Table[Literal[1, 2], int]", "seen: Table[Literal[1], int]", "self.seen[2] = 0", r"Desk\.seen\[2\]"),
    ],
    ids=["field", "key"],
)
async def test_a_migration_checks_the_fields_of_the_class_and_the_keys_too(wide, narrow, store, where):
    first, second = release(DATACLASS, others=wide), release(DATACLASS, others=narrow)
    pair = Pair(first.Desk)
    pair.call(first.Desk.run, store)
    await pair.restart(release(DATACLASS, "", f"import {second.__name__} as old", ", version=2, before=old.Desk").Desk)

    with pytest.raises(TypeError, match=f"cannot read {where}"):
        await pair.upgrade(2)


async def test_an_activation_in_an_older_library_format_still_fails_for_a_narrower_class():
    pair, *_ = await tightened("dataclass", 1, 2)

    with pytest.raises(TypeError, match="lacks the value None"):
        await pair.leader.upgrade(2, pair.index + 1, NARROWED_MIGRATION_FORMAT - 1)
