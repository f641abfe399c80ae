"""What a datastore's state records, which releases may open it, and how a class is converted or migrated."""

import enum
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from typing import Annotated, Literal, NamedTuple
from uuid import UUID, uuid4

import pytest
from msgspec import Meta, msgpack

from raftify_ffi import ApplyError, Datastore, Replicated, Since, Table, Timed, WrongDirectory, command
from raftify_ffi._bridge.stored_version import StoredVersion, _announced
from raftify_ffi._classes.host.machine_host import LoggedActivation
from raftify_ffi._datastore.state.log_entries import ENTRY_PREFIX
from raftify_ffi._new_machine import new_machine
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair


def release(row, fields=(), key=str, base=Datastore, **keywords):
    """Returns a class `Desk` with a table of such rows, and these other fields, each with a default of 0."""

    def put(self, name, value):
        self.users[name] = value

    def count(self):
        return len(list(self.users.values()))

    def initialize(self):
        self.users = Table()

    put.__annotations__ = {"name": key, "value": row, "return": None}
    count.__annotations__ = {"return": int}
    annotations = {"users": Table[key, row], **dict.fromkeys(fields, int)}
    methods = {"put": command(put), "count": command(count), "__init__": initialize}
    return type("Desk", (base,), {"__annotations__": annotations, **dict.fromkeys(fields, 0), **methods}, **keywords)


def record(*fields):
    return make_dataclass("User", fields)


def rows_of(snapshot):
    decoded = []
    while snapshot:
        end = 5 + int.from_bytes(snapshot[1:5], "big")
        decoded.append(msgpack.decode(snapshot[5:end]))
        snapshot = snapshot[end:]
    return decoded


Color = enum.Enum("Color", {"RED": 1, "BLUE": 2})


# ---- the stored formats ----------------------------------------------------------------------------------------------


async def test_the_stored_formats_are_as_documented():
    User = record(("name", Annotated[str, Meta(max_length=9)]), ("color", Color | None, field(default=Color.RED)))
    Desk = release(User, ["signups"])
    pair = Pair(Desk)
    pair.call(Desk.put, "ann", User("Ann"))

    row = msgpack.encode({"name": "Ann", "color": 1})
    assert pair.log[-1] == b"\xc1raftify\xc1" + msgpack.encode(
        ["put", b"\xc0", [["users", False, {b"ann": row}]], {}, [], None, 1]
    )

    head, (tag, schema), *rest = rows_of(await snapshot_of(pair.follower))
    facts = {"class": "Desk", "version": 1, "index": 2, "time": 102_000_000, "strict": True}
    assert head == ["raftify", 10, {**facts, "fields": {}, "commands": {}, "datastore": True}]
    assert rest == [["field", "signups", b"\0"], ["clock", 0.0, 0, 0.0, 0.0], ["rows", "users", {b"ann": row}], None]

    color = [{"kind": "None"}, {"kind": "values", "values": [1, 2], "names": {"BLUE": 2, "RED": 1}}]
    fields = [{"name": "color", "type": color, "default": b"\1"}, {"name": "name", "type": [{"kind": "str"}]}]
    users = [{"kind": "Table", "items": [[{"kind": "str"}], [{"kind": "record", "fields": fields}]]}]
    signups = {"name": "signups", "type": [{"kind": "int"}], "default": b"\0"}
    assert (tag, msgpack.decode(schema)) == ("schema", {"fields": [signups, {"name": "users", "type": users}]})


# ---- restarting with another release ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (release(int, ["old"]), release(int, ["new"]), "Desk adds new and lacks old, which may be a rename"),
        (release(int), release(str), r"Desk\.users\[…\] was int, but is now str"),
        (release(int), release(float), "was int, but is now float"),
        (release(int), release(int | str), r"was int, but is now int \| str"),
        (release(None), release(Literal["a"]), 'was None, but is now "a"'),
        (release(tuple[int]), release(tuple[int, int]), r"was tuple\[int\], but is now tuple\[int, int\]"),
        (release(int), release(int, key=bytes), r"the key of Desk\.users was str, but is now bytes"),
        (release(record(("a", int))), release(record()), r"users\[…\]\.a was removed, but has no constant default"),
        (release(record(("a", int))), release(record(), retired=["User.a"]), "has no constant default"),
        (release(record()), release(record(("a", int))), r"\.a was added without a constant default.*\| None = None"),
        (release(record()), release(record(("a", UUID, field(default_factory=uuid4)))), "without a constant default"),
        (release(record(("a", int, 0))), release(record(("b", int, 0))), r"User in .* adds b and lacks a"),
        (release(list[Literal["a"]]), release(list[Literal["b"]]), 'adds "b" and lacks "a", which may be a rename'),
        (release(Color), release(enum.Enum("Color", {"RED": 2, "BLUE": 1})), "BLUE .* changed its value from 2 to 1"),
        (
            release(NamedTuple("Pair", [("a", int), ("b", int)])),
            release(NamedTuple("Pair", [("b", int), ("a", int)])),
            r"was \(a: int, b: int\), but is now \(b: int, a: int\)",
        ),
        (release(int), release(int, version=2), r"no `before=`.*version=2, before=\w+_v1\.Desk"),
        (
            release(int, base=Replicated),
            release(int),
            r"not a datastore in this cluster.*version=2, before=\w+_v1\.Desk",
        ),
        (release(int), release(int, base=Replicated), "is a datastore in this cluster, but Desk is not"),
        (release(int), release(int, name="Other"), "belongs to the class Desk"),
    ],
)
def test_a_release_with_other_types_does_not_start(old, new, message):
    with pytest.raises(WrongDirectory, match=message):
        new_machine(new()).restore(new_machine(old()).bootstrap.entry)


async def test_a_tighter_constraint_strands_no_row():
    Old = record(("name", str), ("seen", datetime | None, field(default=None)), ("tags", set[int], field(default=None)))
    New = record(("name", Annotated[str, Meta(max_length=3)]), *[(one.name, one.type) for one in _fields(Old)[1:]])
    pair = Pair(Desk := release(Old))
    pair.call(Desk.put, "a", Old("too long", None, {1, 8, 16}))

    await pair.restart(Desk := release(New))

    assert pair.state.users["a"].name == "too long"
    assert pair.call(Desk.count) == 1


def _fields(cls):
    return list(cls.__dataclass_fields__.values())


async def test_the_first_entry_of_a_leader_records_its_new_defaults_and_names():
    pair = Pair(release(record(("color", Color), ("size", int, field(default=1)))))
    Renamed = enum.Enum("Color", {"CRIMSON": 1, "BLUE": 2})
    Desk = release(record(("color", Renamed, field(default=Renamed.BLUE)), ("size", int, field(default=5))))
    await pair.restart(Desk)

    pair.commit(b"rejected", pair.encode(Desk.count), pair.encode(Desk.count))
    pair.call(Desk.count)

    first, *later = [msgpack.decode(entry.removeprefix(ENTRY_PREFIX))[5] for entry in pair.log[-3:]]
    color, size = msgpack.decode(first)["fields"][0]["type"][0]["items"][1][0]["fields"]
    assert (color["default"], size["default"], later) == (b"\2", b"\1", [None, None])
    assert color["type"][0]["names"] == {"BLUE": 2, "CRIMSON": 1, "RED": 1}
    await pair.assert_equal()


async def test_a_release_without_timed_keeps_the_alarms():
    class Plain(Datastore, name="Desk"):
        count: int = 0

    class Desk(Plain, Timed):
        @command
        def remind(self) -> None:
            self.alarms.set("soon", 5)

    pair = Pair(Desk, Plain)
    pair.call(Desk.remind)
    await pair.assert_equal()

    await pair.restart(Plain)
    await pair.restart(Desk)
    assert list(pair.state.alarms.fresh) == ["soon"]


# ---- conversions and migrations --------------------------------------------------------------------------------------


@dataclass
class Order:
    total: int
    note: Annotated[str, Since(2)] = "none"


class ShopV2(Timed, name="Shop", version=2):
    orders: Table[int, Order]
    names: dict[str, int]
    count: int = 0

    def __init__(self):
        super().__init__()
        self.orders, self.names = Table(), {}

    @command
    def add(self, name: str) -> None:
        self.count += 1
        self.names[name] = self.count
        self.orders[self.count] = Order(5)
        self.alarms.set(name, 60)


class ShopV3(Datastore, Timed, name="Shop", version=3, before=ShopV2):
    orders: Table[int, Order]
    names: Table[str, int]
    tokens: Table[str, str]
    count: int = 0

    def upgrade(self, old: ShopV2) -> None:
        self.tokens = Table()
        if "bad" in old.names:
            raise ValueError("bad name")

    @command
    def add(self, name: str) -> None:
        self.count += 1
        self.tokens[name] = uuid4().hex


class ShopV4(Datastore, name="Shop", version=4, before=ShopV3):
    lengths: Table[str, int]

    def upgrade(self, old: ShopV3) -> None:
        self.lengths = {name: len(token) for name, token in old.tokens.items()}
        old.orders.clear()
        old.alarms.cancel("ann")
        if "bad" in old.tokens:
            raise ValueError("bad token")


async def pending_conversion(release, name="ann"):
    """Returns nodes that run this release on a state of version 2, with a row that predates `Order.note`."""
    pair = Pair(ShopV2)
    pair.apply(pair.encode(ShopV2.add, name))
    for machine in (pair.leader, pair.follower):
        machine.state.orders._data.put(machine.state.orders._key(9), msgpack.encode({"total": 1}))
    await pair.restart(release)
    return pair


async def test_a_deterministic_class_is_converted():
    pair = await pending_conversion(ShopV3)
    call = pair.encode(ShopV2.add, "bob")
    assert pair.prepare(call) == [call]
    pair.apply(call)

    await pair.upgrade(3)
    assert pair.leader.snapshot_is_due.is_set()
    pair.call(ShopV3.add, "cy")
    await pair.assert_equal()
    await pair.restart(ShopV3)

    shop = pair.state
    assert (dict(shop.names), list(shop.tokens), shop.count) == ({"ann": 1, "bob": 2}, ["cy"], 3)
    assert list(shop.alarms.fresh) == ["ann", "bob"]
    assert msgpack.decode(shop.orders._data.get(shop.orders._key(9))) == {"total": 1, "note": "none"}


async def test_a_class_stays_deterministic_after_a_failed_conversion():
    pair = await pending_conversion(ShopV3, "bad")
    with pytest.raises(ValueError, match="bad name"):
        await pair.upgrade(3)

    call = pair.encode(ShopV2.add, "bob")
    assert pair.prepare(call) == [call]
    await pair.assert_equal()


async def test_a_datastore_is_migrated_and_keeps_its_alarms():
    pair = await pending_conversion(ShopV4)
    await pair.upgrade(3)
    pair.call(ShopV3.add, "cy")

    await pair.upgrade(4)

    assert dict(pair.state.lengths) == {"cy": 32}
    assert ["fresh", {"ann": [2, 60.0]}] in rows_of(await snapshot_of(pair.follower))
    await pair.assert_equal()


async def test_a_failed_migration_changes_nothing():
    pair = await pending_conversion(ShopV4)
    await pair.upgrade(3)
    pair.call(ShopV3.add, "bad")
    before = rows_of(await snapshot_of(pair.leader))[1:]

    with pytest.raises(ValueError, match="bad token"):
        await pair.upgrade(4)

    assert rows_of(await snapshot_of(pair.leader))[1:] == before
    pair.call(ShopV3.add, "cy")
    assert (list(pair.state.tokens), len(pair.state.orders)) == (["bad", "cy"], 2)
    await pair.assert_equal()


def test_a_migration_must_assign_a_new_table():
    with pytest.raises(TypeError, match=r"set `self\.tokens` in it"):

        class Shop(Datastore, version=3, before=ShopV2):
            tokens: Table[str, str]


async def test_a_migration_is_not_replayed_with_other_types():
    class Shop(Datastore, version=3, before=ShopV2):
        count: int = 0

    async def activation_of(version, index):
        return LoggedActivation(index, dict(new_machine(ShopV3()).facts.supported_versions)[version])

    pair = await pending_conversion(Shop)
    pair.leader.node_host.activation_of = activation_of
    with pytest.raises(WrongDirectory, match="activated with other types"):
        await pair.leader.upgrade(3, 9, 9)


def test_members_compare_their_types_only_before_the_activation():
    facts = new_machine(ShopV3()).facts
    hash = dict(facts.supported_versions)[3]
    announced = [_announced(facts, StoredVersion(number, has_cluster=True), 3, hash) for number in (2, 3, None)]
    assert announced == [f"3:{hash}", "3", "3"]


def test_a_marked_alarm_handler_cannot_be_called():
    class Desk(Datastore, Timed, version=2):
        count: int = 0

        @command(changed=2)
        def on_alarm(self, name: str) -> None:
            self.count += 1

    with pytest.raises(ApplyError, match="handles alarms"):
        Pair(Desk).call(Desk.on_alarm, "x")


@pytest.mark.parametrize("base", [Replicated, Datastore])
@pytest.mark.parametrize("retired", [[], ["signups"]])
async def test_a_class_that_keeps_before_gains_a_table_with_a_restart(base, retired):
    first = release(int, ["signups"], base=base)
    second = release(int, ["signups"], version=2, before=first)
    pair = Pair(first)
    await pair.restart(second)
    await pair.upgrade(2)
    pair.call(second.put, "ann", 1)

    class Desk(Datastore, version=2, before=first, retired=retired):
        users: Table[str, int]
        notes: Table[str, str]
        if not retired:
            signups: int = 0

        @command
        def note(self, name: str) -> None:
            self.notes[name] = str(self.users[name])

    await pair.restart(Desk)
    pair.call(Desk.note, "ann")
    assert pair.state.notes == {"ann": "1"}
    assert "Desk.notes cannot be carried over; define `def upgrade" in pair.leader.facts.obstacles[2]
