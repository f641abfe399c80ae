"""`StoredAs`: a release that renames something has the schema, the rows, the calls and the results of the previous one."""

import re
from decimal import Decimal

import pytest
from msgspec import msgpack

from raftify_ffi import ApplyError, InvalidArgument, Refused, StoredAs, UniqueViolation
from raftify_ffi._classes.definition.description import description_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._datastore.admin.repairs import SetField, SetRow
from raftify_ffi._formats import ADMIN_PREFIX
from raftify_ffi.kit._common.declared_fields import decode_fields
from raftify_ffi.kit._common.typed import timer_value, value_codec
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair
from support.replicated.hosted_kit import stored_jobs


def releases(source):
    """Returns the modules before and after a rename. `<old|new: type>` declares a name, and `<old|new>` uses it."""
    declaration, use = r"<(\w+)\|(\w+): ([^>]+)>", r"<(\w+)\|(\w+)>"
    old = re.sub(use, r"\1", re.sub(declaration, r"\1: \3", source))
    new = re.sub(use, r"\2", re.sub(declaration, r'\2: Annotated[\3, StoredAs("\1")]', source))
    return load(old), load(new)


def ask(machine, method, *arguments):
    signature = signature_of(method)
    return signature.result(machine.query(machine.interface.beginning(method.name) + signature.write(arguments, {})))


DESK = """
class Desk(Datastore):
    <tickets|issues: Table[int, Row]>
    <count|total: int> = 0

    @command
    def put(self, <row|value: Row>, key: int = 1) -> Row:
        self.<tickets|issues>[key] = <row|value>
        self.<count|total> += 1
        return self.<tickets|issues>[key]

    @query
    def listing(self) -> tuple[int, list[Row]]:
        return self.<count|total>, list(self.<tickets|issues>.values())
"""
FIELDS = "\n    middle: int\n    <title|a_subject: str>\n    <note|remark: str> = 'none'\n"
TICKET = "Ticket(middle=1, <title|a_subject>='printer')"
FROZEN = f"@dataclass(frozen=True)\nclass Ticket:{FIELDS}"
PETS = """
class Cat(BaseModel):
    <kind|species: Literal["cat"]> = "cat"
    sound: Literal["mew"] = "mew"
    <lives|age: int>
class Dog(BaseModel):
    <kind|species: Literal["dog"]> = "dog"
    sound: Literal["woof"] = "woof"
    lives: int
"""

#: The records, the type of a row, and a value.
ROWS = {
    "dataclass": (f"@dataclass\nclass Ticket:{FIELDS}", "Ticket", TICKET),
    "slots": (f"@dataclass(slots=True)\nclass Ticket:{FIELDS}", "Ticket", TICKET),
    "hook": (f"@dataclass\nclass Ticket:{FIELDS}    def __post_init__(self): self.seen = True", "Ticket", TICKET),
    "Struct": (f"class Ticket(Struct, forbid_unknown_fields=True):{FIELDS}", "Ticket", TICKET),
    "Struct with rename": (f"class Ticket(Struct, rename='camel'):{FIELDS}", "Ticket", TICKET),
    "array": (f"class Ticket(Struct, array_like=True):{FIELDS}", "Ticket", TICKET),
    "NamedTuple": (f"class Ticket(NamedTuple):{FIELDS}", "Ticket", TICKET),
    "TypedDict": (
        "class Ticket(TypedDict):\n    middle: int\n    <title|a_subject: str>\n    <note|remark: NotRequired[str]>",
        "Ticket",
        TICKET,
    ),
    "model": (f"class Ticket(BaseModel):{FIELDS}", "Ticket", TICKET),
    "model with extra": (f"class Ticket(BaseModel, extra='allow'):{FIELDS}", "Ticket", TICKET[:-1] + ", title2=5)"),
    "inherited": (f"@dataclass\nclass Base:{FIELDS}@dataclass\nclass Ticket(Base): pass", "Ticket", TICKET),
    "containers": (
        FROZEN,
        "dict[str, tuple[list[Ticket | None], frozendict[int, Ticket], tuple[Ticket, ...]]]",
        f"{{'title': ([{TICKET}, None], frozendict({{2: {TICKET}}}), ({TICKET},))}}",
    ),
    "set": (FROZEN, "frozenset[Ticket]", f"frozenset([{TICKET}])"),
    "key of a dict": (f"class Ticket(NamedTuple):{FIELDS}", "dict[Ticket, int]", f"{{{TICKET}: 1}}"),
    "within arrays": (
        f"{FROZEN}class Held(NamedTuple):\n    <one|first: Ticket>\n"
        "class Tagged(Struct, tag=1, array_like=True):\n    held: Held\n"
        "class Other(Struct, tag=2, array_like=True):\n    names: list[dict[str, int]]",
        "list[Tagged | Other]",
        f"[Tagged(Held({TICKET})), Other([{{'a_subject': 1, 'title': 2}}])]",
    ),
    "generic": (
        f"{FROZEN}@dataclass\nclass Box[T]:\n    <item|content: T>\nclass Page[T](BaseModel):\n    <items|rows: list[T]>",
        "Box[Page[Ticket]]",
        f"Box(Page[Ticket](<items|rows>=[{TICKET}]))",
    ),
    "tagged Structs": (
        "class A(Struct, tag=True):\n    <x|y: int>\nclass B(Struct, tag=True):\n    x: int\n    y: int",
        "list[A | B]",
        "[A(1), B(2, 3)]",
    ),
    "the tag of models": (PETS, "list[Cat | Dog]", "[Cat(<lives|age>=9), Dog(lives=1)]"),
    "models that are told apart by name": (
        "class A(BaseModel):\n    <x|y: int>\nclass B(BaseModel):\n    x: int",
        "list[A | B]",
        "[A(<x|y>=1), B(x=2)]",
    ),
    "swapped names": ("@dataclass\nclass Ticket:\n    <a|b: int>\n    <b|a: int>", "Ticket", "Ticket(1, 2)"),
    "shifted names": (
        "class Ticket(BaseModel):\n    <a|b: int> = 0\n    <b|c: int> = 0",
        "Ticket",
        "Ticket(<b|c>=2)",
    ),
    "zones and Any": (
        "@dataclass\nclass Ticket:\n    <at|opened: datetime>\n    <more|extra: Any>",
        "Ticket",
        "Ticket(datetime(2027, 7, 1, tzinfo=ZoneInfo('Europe/Rome')), {'opened': 1, 'at': [2]})",
    ),
    "constraints": (
        "class Ticket(BaseModel):\n    <price|cost: Annotated[Decimal, Field(gt=0)]>",
        "Ticket",
        "Ticket(<price|cost>=Decimal('1.50'))",
    ),
}


def rows_of(case):
    records, row, value = ROWS[case]
    return releases(f"{records}\nRow = {row}\nVALUE = {value}\n{DESK}")


@pytest.mark.parametrize("case", ROWS)
async def test_a_rename_changes_no_stored_or_sent_byte(case):
    seen = []
    for module in rows_of(case):
        pair = Pair(module.Desk)
        assert pair.call(module.Desk.put, module.VALUE) == module.VALUE
        seen.append(
            (
                pair.encode(module.Desk.put, module.VALUE),
                pair.log,
                await snapshot_of(pair.follower),
                pair.leader.facts.supported_versions,
                msgpack.encode(description_of(pair.leader.interface)),
            )
        )
    assert seen[0] == seen[1]


@pytest.mark.parametrize("case", ROWS)
@pytest.mark.parametrize("order", [1, -1], ids=["old leader", "new leader"])
async def test_releases_with_and_without_a_marker_work_together(case, order):
    leader, follower = rows_of(case)[::order]
    pair = Pair(leader.Desk, follower.Desk)

    for key, caller in enumerate((leader, follower)):
        assert pair.call(caller.Desk.put, caller.VALUE, key) == caller.VALUE
    for caller in (leader, follower):
        for node in (pair.leader, pair.follower):
            assert ask(node, caller.Desk.listing) == (2, [caller.VALUE] * 2)
    await pair.assert_equal()

    await pair.restart(follower.Desk)
    assert ask(pair.leader, follower.Desk.listing) == (2, [follower.VALUE] * 2)


def test_a_set_of_models_keeps_its_order():
    records = f"class Ticket(BaseModel, frozen=True):{FIELDS}"
    fill = "self.rows[1] = {Ticket(middle=n, <title|a_subject>=str(9 - n)) for n in range(5)}"
    source = f"{records}class Desk(Datastore):\n    rows: Table[int, set[Ticket]]\n    @command\n"
    pairs = [Pair(module.Desk) for module in releases(f"{source}    def fill(self) -> None: {fill}")]
    for pair in pairs:
        pair.call(type(pair.state).fill)
    assert pairs[0].log == pairs[1].log


def test_the_aliases_and_the_json_of_a_model_stay_as_they_are():
    module = load(
        """
        class Row(BaseModel):
            subject: Annotated[str, StoredAs("title")] = Field(alias="Subject")
        """,
        re.sub(r"<\w+\|(\w+)(: [^>]+)?>", r"\1\2", DESK),
    )
    pair = Pair(module.Desk)

    row = pair.call(module.Desk.put, module.Row(Subject="printer"))

    assert (row.model_dump(), row.model_dump(by_alias=True)) == ({"subject": "printer"}, {"Subject": "printer"})
    assert list(module.Row.model_json_schema()["properties"]) == ["Subject"]
    assert [msgpack.decode(data) for _, data in pair.state.issues.entries()] == [{"title": "printer"}]


def test_a_marker_works_behind_an_alias():
    module = load("""
        type Subject = Annotated[str, StoredAs("title")]
        type Issues = Annotated[Table[int, Ticket], StoredAs("tickets")]

        @dataclass
        class Ticket:
            subject: Subject

        class Desk(Datastore):
            issues: Issues

            @command
            def put(self, subject: Subject) -> None:
                self.issues[1] = Ticket(subject)
    """)
    pair = Pair(module.Desk)

    pair.call(module.Desk.put, "printer")

    assert pair.encode(module.Desk.put, "printer").endswith(msgpack.encode({"title": "printer"}))
    assert [row for _, row in pair.leader.binding.contents.tables["tickets"].scan()] == [b"\x81\xa5title\xa7printer"]


# ---- watches, repairs and alarms --------------------------------------------------------------------------------------

SWAPPED = """
class Desk(Datastore, Timed):
    <left|right: Table[str, int]>
    <right|left: Table[str, int]>
    <low|high: int> = 1
    <high|low: int> = 2

    @command
    def run(self, code: str) -> None:
        exec(code)

    @query
    def read(self, code: str) -> int:
        return eval(code)

    def on_alarm(self, name: str) -> None:
        self.<left|right>[name] = self.<low|high> = 7
"""


@pytest.mark.parametrize(("watched", "other"), [("self.high", "self.low"), ("self.right['a']", "self.left['a']")])
def test_a_watch_runs_again_only_when_its_renamed_field_changes(watched, other):
    _, new = releases(SWAPPED)
    pair = Pair(new.Desk)
    pair.call(new.Desk.run, f"{watched} = 3")
    isolation, watches = pair.follower.isolation, pair.follower.read_sets
    watches.changed_by(1)

    def run_watch():
        return msgpack.decode(isolation.watch_work(5)(pair.encode(new.Desk.read, watched), None, isolation.current()))

    assert run_watch() == 3
    pair.call(new.Desk.run, f"{other} = 4")
    assert watches.changed_by(1) == b""
    pair.call(new.Desk.run, f"{watched} = 6")
    assert (watches.changed_by(1), run_watch()) == ((5).to_bytes(8, "little"), 6)


def test_a_repair_takes_the_stored_names():
    _, new = releases(SWAPPED)
    pair = Pair(new.Desk)

    pair.commit(*(ADMIN_PREFIX + msgpack.encode(one) for one in (SetRow("left", b"a", b"\3"), SetField("low", b"\4"))))

    assert (dict(pair.state.right), dict(pair.state.left), pair.state.high, pair.state.low) == ({"a": 3}, {}, 4, 2)


def test_an_alarm_handler_writes_under_the_stored_names():
    old, new = releases(SWAPPED)
    pair = Pair(new.Desk, old.Desk)
    pair.call(new.Desk.run, "self.alarms.set('soon', 5)")

    assert pair.fire_alarms(0) == pair.fire_alarms(10) == {}  # the first report starts the alarm
    assert (dict(pair.state.left), pair.state.low) == ({"soon": 7}, 7)


# ---- jobs, and the kit ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("queue", ["", " = Outbox()", ' = Outbox("app:jobs")'])
async def test_a_renamed_outbox_keeps_its_queue_and_the_fields_of_its_jobs(queue):
    source = f"{FROZEN}class Desk(Datastore):\n    <jobs|tasks: Outbox[Ticket]>{queue}\n    @command\n"
    modules = releases(f"{source}    def add(self) -> None: self.<jobs|tasks>.put({TICKET})")
    pairs = [Pair(module.Desk) for module in modules]
    for module, pair in zip(modules, pairs):
        pair.call(module.Desk.add)

    assert pairs[0].log == pairs[1].log
    jobs = stored_jobs(pairs[1].follower, "app:jobs" if "app" in queue else "jobs")
    assert jobs == [{"middle": 1, "title": "printer", "note": "none"}]


KIT_VALUES = {
    **{case: ROWS[case] for case in ROWS.keys() - {"key of a dict", "zones and Any"}},
    "attrs": (f"import attrs\n@attrs.define\nclass Ticket:{FIELDS}", "Ticket", TICKET),
    "recursive": ("@dataclass\nclass Node:\n    <kids|children: list[Node]>", "Node", "Node([Node([Node([])])])"),
}


@pytest.mark.parametrize("case", sorted(KIT_VALUES))
def test_a_typed_handle_of_the_kit_stores_the_same_value_after_a_rename(case):
    old, new = releases("{}\nRow = {}\nVALUE = {}".format(*KIT_VALUES[case]))
    old_codec, new_codec = value_codec("dict()", old.Row), value_codec("dict()", new.Row)

    data = old_codec.encode("set()", old.VALUE)

    assert msgpack.decode(new_codec.encode("set()", new.VALUE)) == msgpack.decode(data)
    assert new_codec.decode("get()", data) == new.VALUE
    assert decode_fields(new_codec.declared_fields or b"") == decode_fields(old_codec.declared_fields or b"")


def test_a_typed_handle_keeps_an_unknown_field_that_has_the_new_name():
    _, new = releases(FROZEN)
    codec = value_codec("dict()", new.Ticket)
    stored = msgpack.encode({"middle": 1, "title": "old", "a_subject": 5})

    assert codec.decode("get()", stored) == new.Ticket(1, "old")
    merged = codec.merge("set()", stored, codec.encode("set()", new.Ticket(2, "new")))
    assert msgpack.decode(merged) == {"middle": 2, "title": "new", "note": "none", "a_subject": 5}


def test_the_value_of_a_timer_has_the_stored_names():
    old, new = rows_of("model")
    assert timer_value("every()", new.VALUE) == timer_value("every()", old.VALUE)


def test_a_typed_handle_rejects_a_mistake_with_the_marker():
    with pytest.raises(InvalidArgument, match="b and a of Row are both stored as 'a'"):
        value_codec("dict()", load(f"{RENAMED}    a: int").Row)


# ---- today's names ---------------------------------------------------------------------------------------------------

USERS = """
EMAIL, CITY = "<mail|email>", "<place|home>.<town|city>"

@dataclass
class Home:
    <town|city: str>

@dataclass
class User:
    <mail|email: Annotated[str, Meta(max_length=9)]>
    <place|home: Home>

class Desk(Datastore):
    <people|users: Annotated[Table[int, User], Unique(EMAIL), Index(CITY)]>

    @command
    def add(self, key: int, user: User) -> None:
        self.<people|users>[key] = user

    @command
    def spoil(self, key: int) -> None:
        self.<people|users>[key].<mail|email> = 5

    @query
    def find(self, email: str, city: str) -> tuple[User | None, int]:
        users = self.<people|users>
        return users.by(EMAIL).get(email), users.by(CITY).count(prefix=(city,))
"""


async def renamed_users():
    old, new = releases(USERS)
    pair = Pair(old.Desk)
    pair.call(old.Desk.add, 1, old.User("a@b.c", old.Home("Rome")))
    await pair.restart(new.Desk)
    return pair, new


async def test_indexes_use_the_new_names():
    pair, new = await renamed_users()
    pair.call(new.Desk.add, 2, new.User("d@e.f", new.Home("Rome")))

    assert ask(pair.follower, new.Desk.find, "a@b.c", "Rome") == (new.User("a@b.c", new.Home("Rome")), 2)
    with pytest.raises(UniqueViolation, match=r"Desk\.users has the same email") as raised:
        pair.call(new.Desk.add, 3, new.User("a@b.c", new.Home("Oslo")))
    assert raised.value.data == {"table": "users", "fields": ["email"]}


async def test_admins_see_the_stored_names():
    pair, _ = await renamed_users()
    described = pair.leader.admin_source().describe("people")

    assert [index.fields for index in described.indexes] == [["mail"], ["place.town"]]
    assert [field.name for field in described.type[0].items[1][0].fields] == ["mail", "place"]


async def test_errors_use_the_new_names():
    pair, new = await renamed_users()

    with pytest.raises(ApplyError, match=r"Desk\.users\[1\].*\{email: .*home: \{city.*`\$\.email`"):
        pair.call(new.Desk.spoil, 1)
    with pytest.raises(InvalidArgument, match=r"user: \{email: .*`\$\.user\.email`"):
        pair.call(new.Desk.add, 2, new.User("much too long", new.Home("Rome")))


# ---- together with other edits ---------------------------------------------------------------------------------------

SHOP = """
{head}:
    {fields}

class Shop(Datastore{keywords}):
    items: Table[int, Item]
    {others}

    @command
    def put(self, item: Item) -> Item:
        self.items[1] = item
        return item

    @command
    def run(self, code: str) -> None:
        exec(code)

    @query
    def get(self) -> Item:
        return self.items[1]
"""


def shop(head, *fields, others=(), keywords=""):
    source = SHOP.format(head=head, fields="\n    ".join(fields), others="\n    ".join(others), keywords=keywords)
    return load(source)


@pytest.mark.parametrize("head", ["@dataclass\nclass Item", "class Item(BaseModel)", "class Item(Struct)"])
async def test_a_new_field_can_take_the_name_of_a_retired_one(head):
    first = shop(head, "price: int = 0", others=["log: Table[int, int]", "limit: int = 1"])
    pair = Pair(first.Shop)
    pair.call(first.Shop.put, first.Item(price=150))
    pair.call(first.Shop.run, "self.log[1] = 2; self.limit = 3")

    second = shop(
        head,
        'price: Annotated[Decimal | None, StoredAs("exact")] = None',
        others=['log: Annotated[Table[int, str], StoredAs("notes")]', 'limit: Annotated[str, StoredAs("most")] = ""'],
        keywords=', retired=["Item.price", "log", "limit"]',
    )
    await pair.restart(second.Shop)
    assert (ask(pair.leader, second.Shop.get).price, dict(pair.state.log), pair.state.limit) == (None, {}, "")
    pair.call(second.Shop.run, "self.items[1].price = Decimal('1.5'); self.log[1] = 'a'; self.limit = 'b'")
    assert (pair.state.items[1].price, dict(pair.state.log), pair.state.limit) == (Decimal("1.5"), {1: "a"}, "b")
    with pytest.raises(Refused, match=r"does not know the field `item\.price`"):
        pair.call(first.Shop.put, first.Item(price=7))

    await pair.restart(first.Shop)
    assert (pair.state.items[1].price, dict(pair.state.log), pair.state.limit) == (150, {1: 2}, 3)


async def test_an_added_field_may_have_a_default_with_a_renamed_field():
    head = '@dataclass(frozen=True)\nclass Size:\n    width: Annotated[int, StoredAs("w")]\n@dataclass\nclass Item'
    old, new = shop(head, "name: str"), shop(head, "name: str", "size: Size = Size(3)")
    pair = Pair(old.Shop, new.Shop)

    assert pair.call(new.Shop.put, new.Item("a")) == new.Item("a", new.Size(3))
    pair.leader, pair.follower = pair.follower, pair.leader
    pair.call(old.Shop.put, old.Item("b"))
    assert pair.leader.state.items[1] == new.Item("b", new.Size(3))


MIGRATION = """
    class Item(BaseModel):
        {price}
        size: float = 0

    class Shop(Datastore, version=2, before=old.Shop):
        {items}
        {limit} = 0
"""


@pytest.mark.parametrize(
    "names",
    [
        {
            "price": 'amount: Annotated[int, StoredAs("price")] = 0',
            "items": 'goods: Annotated[Table[int, Item], StoredAs("items")]',
            "limit": 'top: Annotated[int, StoredAs("limit")]',
        },
        {"price": "cost: int = 0", "items": "items: Table[int, Item]", "limit": "most: int"},
    ],
    ids=["renames again", "drops the markers"],
)
async def test_a_migration_carries_renamed_fields_over(names):
    fields = ['cost: Annotated[int, StoredAs("price")] = 0', "size: int = 0"]
    old = shop("class Item(BaseModel)", *fields, others=['most: Annotated[int, StoredAs("limit")] = 0'])
    pair = Pair(old.Shop)
    pair.call(old.Shop.put, old.Item(size=2))
    pair.call(old.Shop.run, "self.most = 3; self.items[2] = Item(cost=5)")
    new = load(f"import {old.__name__} as old", MIGRATION.format(**names))

    await pair.restart(new.Shop)
    await pair.upgrade(2)
    await pair.restart(new.Shop)

    price, items, limit = (text.partition(":")[0] for text in names.values())
    rows = [row.model_dump(exclude_unset=True) for row in getattr(pair.state, items).values()]
    assert (rows, getattr(pair.state, limit)) == ([{"size": 2.0}, {price: 5}], 3)


# ---- mistakes --------------------------------------------------------------------------------------------------------

DATASTORE = "class Desk(Datastore):\n    rows: Table[int, Row]"
RENAMED = '@dataclass\nclass Row:\n    b: Annotated[int, StoredAs("a")]\n'
MISTAKES = {
    f"{RENAMED}    a: int\n{DATASTORE}": "b and a of Row are both stored as 'a'.*unused stored name",
    'class Desk(Datastore):\n    a: int = 0\n    b: Annotated[int, StoredAs("a")] = 0': "a and b of Desk are both",
    'class Desk(Datastore, Timed):\n    b: Annotated[int, StoredAs("alarms")] = 0': "alarms and b of Desk are both",
    'class Desk(Datastore):\n    b: Annotated[int, StoredAs("a.b")] = 0': "cannot be stored as 'a.b'",
    'class Desk(Datastore):\n    b: Annotated[int, StoredAs("a"), StoredAs("c")] = 0': "keep only the name",
    "class Desk(Datastore):\n    b: Annotated[int, StoredAs] = 0": r"Desk\.b: StoredAs must wrap",
    'class Desk(Datastore):\n    b: Table[int, Annotated[int, StoredAs("a")]]': r"Desk\.b: StoredAs must wrap",
    'class Desk(Datastore):\n    b: Table[Annotated[int, StoredAs("a")], int]': r"Desk\.b: StoredAs must wrap",
    f'@dataclass\nclass Row:\n    b: Annotated[int, StoredAs("a")] | None\n{DATASTORE}': r"Row\.b: StoredAs must wrap",
    f'class Row(BaseModel):\n    b: list[Annotated[int, StoredAs("a")]]\n{DATASTORE}': r"Row\.b: StoredAs must wrap",
    f'type B = Annotated[int, StoredAs("a")]\nclass Row(Struct):\n    b: B | None\n{DATASTORE}': "must wrap",
    f'class Row(Struct, tag=True):\n    b: Annotated[int, StoredAs("type")]\n{DATASTORE}': "which Row needs itself",
    f'class Row(BaseModel):\n    b: Annotated[int, StoredAs("__unset__")]\n{DATASTORE}': "which Row needs itself",
    f"{RENAMED}    c: Annotated[int, Since(2)] = 0\n{DATASTORE}": r"Row\.b has StoredAs.*remove Since",
    'class A(BaseModel):\n    b: Annotated[Literal[1], StoredAs("a")]\nclass B(BaseModel):\n    a: Literal[2]\n'
    f"Row = A | B\n{DATASTORE}": "rename it in all of them",
    "class Desk(Datastore):\n    @command\n"
    '    def put(self, a: int, b: Annotated[int, StoredAs("a")]) -> None: ...': r"a and b of Desk\.put are both",
    'class Desk(Datastore):\n    @query\n    def get(self) -> Annotated[int, StoredAs("a")]: ...': "must wrap",
    'class Desk(Replicated):\n    b: Annotated[int, StoredAs("a")] = 0': r"Desk\.b: .*only a Datastore.*before=",
    f"{RENAMED}class Desk(Replicated):\n    rows: Table[int, Row]": r"Desk\.rows: Row\.b has StoredAs, which only",
    f"{RENAMED}class Desk(Replicated):\n    @query\n    def get(self) -> list[Row]: ...": "only a Datastore",
}


@pytest.mark.parametrize("source", MISTAKES)
def test_a_mistake_with_the_marker_is_rejected_when_the_class_is_defined(source):
    with pytest.raises(TypeError, match=MISTAKES[source]):
        load(source)


@pytest.mark.parametrize("name", ["", None, 5])
def test_the_marker_needs_a_name(name):
    with pytest.raises(TypeError, match="pass the name that the field had"):
        StoredAs(name)


@pytest.mark.parametrize("arguments", [{"row": {1: 2}}, {"row": [1]}, {"row": {"__unset__": 3}}, [], 5])
def test_a_malformed_call_of_a_method_with_renamed_fields_is_refused(arguments):
    _, new = rows_of("model")
    pair = Pair(new.Desk)

    (verdict,) = pair.commit(pair.leader.interface.beginning("put") + msgpack.encode(arguments))

    assert isinstance(verdict, Refused)
    assert not pair.state.issues
