"""A typed handle keeps the stored fields that its type does not declare (docs/kit/dicts.md)."""

import asyncio
import random
from dataclasses import dataclass, field, make_dataclass, replace
from typing import Annotated, Generic, NamedTuple, TypedDict, TypeVar

import msgspec
import pytest
from pydantic import BaseModel

from raftify_ffi import Refused, kit
from raftify_ffi._machine import base as machine
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.kit._common.typed import value_codec
from raftify_ffi.kit._dicts.state import REJECTED
from support.polling import TIMEOUT

T = TypeVar("T")


@dataclass(frozen=True)
class User:
    visits: int


@dataclass(frozen=True)
class NewUser:
    visits: int
    is_banned: bool = False


class UserModel(BaseModel):
    visits: int


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Team:
    members: list[User] = field(default_factory=list)
    former: list[User] = field(default_factory=list)


class Cat(msgspec.Struct, tag=True):
    age: int


class Dog(msgspec.Struct, tag=True):
    age: int


class Renamed(msgspec.Struct, rename="camel", omit_defaults=True):
    visit_count: int = 0
    tags: frozenset[str] = frozenset()


class Row(msgspec.Struct, array_like=True, tag=True, omit_defaults=True):
    visits: int
    level: int = 7


class Strict(msgspec.Struct, forbid_unknown_fields=True):
    visits: int


class Pair(NamedTuple):
    user: User
    number: int


class Keys(TypedDict, total=False):
    visits: int
    note: str


def user(visits, is_banned=True):
    return {"visits": visits, "is_banned": is_banned}


def overwritten(annotation, stored, value):
    codec = value_codec("dict()", annotation)
    return msgspec.msgpack.decode(codec.merge("key", msgspec.msgpack.encode(stored), codec.encode("key", value)))


KEPT = {
    "dataclass": (User, user(0), User(1), user(1)),
    "slots": (slotted := make_dataclass("Slotted", [("visits", int)], slots=True), user(0), slotted(1), user(1)),
    "model": (UserModel, user(0), UserModel(visits=1), user(1)),
    "TypedDict": (Keys, {**user(0), "note": "removed"}, {"visits": 1}, user(1)),
    "Struct": (Renamed, {"visitCount": 3, "isBanned": True}, Renamed(), {"isBanned": True}),
    "array": (Row, ["Row", 0, 2, True], Row(1), ["Row", 1, 7, True]),
    "generic": (Box[User], {"content": user(0), "x": 1}, Box(User(1)), {"content": user(1), "x": 1}),
    "optional": (Annotated[User, msgspec.Meta(title="user")] | None, user(0), User(1), user(1)),
    "cleared": (Box[User | None], {"content": user(0)}, Box(None), {"content": None}),
    "same tag": (Cat | Dog, {"type": "Dog", "age": 1, "x": 1}, Dog(2), {"type": "Dog", "age": 2, "x": 1}),
    "other tag": (Cat | Dog, {"type": "Dog", "age": 1, "x": 1}, Cat(1), {"type": "Cat", "age": 1}),
    "NamedTuple": (Pair, [user(0), 0], Pair(User(1), 1), [user(1), 1]),
    "tuple": (tuple[int, User], [0, user(0)], (1, User(1)), [1, user(1)]),
    "dict": (dict[int, User], {"1": user(0), "2": user(0)}, {1: User(1)}, {"1": user(1)}),
    "reordered": (list[User], [user(0), user(1, False)], [User(1), User(0)], [user(1, False), user(0)]),
    "appended": (tuple[User, ...], [user(0)], (User(0), User(0)), [user(0), {"visits": 0}]),
    "removed": (set[User], [user(0), user(1, False)], {User(1)}, [user(1, False)]),
    "a duplicate removed": (list[User], [user(0), user(0)], [User(0)], [user(0)]),
    "stored default": (
        list[Renamed],
        [{"visitCount": 0, "x": 1}],
        [Renamed(), Renamed(1)],
        [{"x": 1}, {"visitCount": 1}],
    ),
    "another type": (User, {"name": "ann"}, User(1), {"visits": 1}),
    "another shape": (Team, {"members": 7}, Team(), {"members": [], "former": []}),
}


@pytest.mark.parametrize(("annotation", "stored", "value", "expected"), KEPT.values(), ids=KEPT)
def test_a_write_keeps_the_unknown_fields_of_the_records_that_remain(annotation, stored, value, expected):
    assert overwritten(annotation, stored, value) == expected


def test_a_record_of_attrs_keeps_its_unknown_fields():
    attrs = pytest.importorskip("attrs")
    cls = attrs.make_class("Visitor", {"visits": attrs.field(type=int)})
    assert overwritten(cls, user(0), cls(1)) == user(1)


def test_the_order_of_a_set_does_not_make_its_record_another_one():
    tags = list("abcdefgh")
    for order in (tags, tags[::-1]):
        (stored,) = overwritten(list[Renamed], [{"tags": order, "x": 1}], [Renamed(tags=frozenset(tags))])
        assert stored["x"] == 1


AMBIGUOUS = {
    "changed item": (list[User], [user(0)], [User(1)]),
    "moved": (Team, {"members": [user(0)]}, Team(former=[User(0)])),
    "renamed key": (dict[str, User], {"ann": user(0)}, {"anne": User(0)}),
    "one of two that look equal": (list[User], [user(0), user(0, False)], [User(0)]),
    "forbidden": (Strict, user(0), Strict(1)),
    "NamedTuple": (Pair, [{"visits": 0}, 0, True], Pair(User(0), 1)),
}


@pytest.mark.parametrize(("annotation", "stored", "value"), AMBIGUOUS.values(), ids=AMBIGUOUS)
def test_a_write_that_could_lose_a_field_is_refused(annotation, stored, value):
    with pytest.raises(Refused, match=r"could lose the field ('is_banned'|at index 2), which \w+ does not") as raised:
        overwritten(annotation, stored, value)
    assert (raised.value.code, raised.value.committed) == ("unknown_field", False)


@pytest.mark.parametrize("cls", [User, UserModel])
@pytest.mark.parametrize("seed", range(20))
def test_each_record_of_a_list_keeps_its_own_fields_through_random_edits(seed, cls):
    chance, model = random.Random(seed), []
    for number in range(40):
        stored, action = list(model), chance.choice(["newer writer", "insert", "remove", "shuffle"])
        if action == "newer writer":
            model.append(user(number, chance.random() < 0.5))
            continue
        if action == "insert":
            model.insert(chance.randint(0, len(model)), {"visits": number})
        elif action == "remove":
            model = chance.sample(model, len(model) // 2)
        else:
            chance.shuffle(model)
        assert overwritten(list[cls], stored, [cls(visits=one["visits"]) for one in model]) == model


@pytest.mark.parametrize("case", [*KEPT.values(), *AMBIGUOUS.values()], ids=[*KEPT, *AMBIGUOUS])
def test_a_command_replaces_a_value_unread_only_if_it_has_no_unknown_fields(case):
    annotation, stored, value, *_ = case
    codec = value_codec("dict()", annotation)
    if codec.declared_fields is None:
        return

    old, new = msgspec.msgpack.encode(stored), codec.encode("key", value)
    dicts = kit.Dicts()
    dicts.write("d", {"old": old, "new": new}, {}, {})
    values = dict.fromkeys(["old", "new", "absent"], new)
    of_old, *of_others = dicts.write_declared("d", values, [1, 1, 1], {}, codec.declared_fields)

    assert REJECTED not in of_others
    assert of_old == REJECTED or codec.merge("key", old, new) == new
    assert dicts.data("d", "old") == (old if of_old == REJECTED else new)


@pytest.mark.parametrize("stored", [b"\xc1", b"\x91" * 10_000 + b"\0", msgspec.msgpack.encode("x" * 20_000)], ids=len)
def test_a_value_that_a_command_must_not_decode_rejects_its_whole_write(stored):
    dicts, fields = kit.Dicts(), value_codec("dict()", User).declared_fields
    dicts.write("d", {"a": stored}, {}, {})

    first, second = dicts.write_declared("d", dict.fromkeys("bac", b"\x80"), [2, 1], {"b": 5.0}, fields)
    assert (first, second > 0) == (REJECTED, True)
    assert [dicts.data("d", key) for key in "abc"] == [stored, None, b"\x80"]
    with pytest.raises(Refused, match="valid description"):
        dicts.write_declared("d", {}, [], {}, stored)


@dataclass
class Tree:
    left: Tree | None
    right: Tree | None


@pytest.mark.parametrize("annotation", [Tree, Cat | Dog, Row, Pair, tuple[int, User], list[int]], ids=str)
def test_some_types_are_always_read_first(annotation):
    assert value_codec("dict()", annotation).declared_fields is None


# ---- on a real node


@pytest.fixture
async def cluster(raft_cluster):
    return await raft_cluster(kit.SharedState, nodes=1)


@pytest.fixture
async def shared(cluster):
    async with kit.connect(cluster.addrs[1]) as shared:
        await shared.dict("users", NewUser).set("ann", NewUser(0, is_banned=True))
        yield shared.within(TIMEOUT)


@pytest.mark.parametrize(("format", "reads"), [(9, 3), (10, 0)])
async def test_setting_a_record_reads_nothing_from_format_10_on(raft_cluster, monkeypatch, format, reads):
    monkeypatch.setattr(machine, "NEWEST_FORMAT", format)
    cluster, sent = await raft_cluster(kit.SharedState, nodes=1), []
    send = PartProxy.call_in_active_format

    def note(part, method, *arguments):
        sent.append(method.__name__)
        return send(part, method, *arguments)

    monkeypatch.setattr(PartProxy, "call_in_active_format", note)
    async with kit.connect(cluster.addrs[1]) as shared:
        teams = shared.within(TIMEOUT).dict("teams", Team)
        for size in (2, 0, 1):
            version = await teams.set("red", Team([User(0)] * size), ttl="1h")
        assert sent.count("get") == reads
        assert await teams.entry("red") == (Team([User(0)]), version)
        assert await teams.ttl("red") <= 3600


async def test_every_write_of_a_dict_keeps_a_newer_field(shared):
    old, new = shared.dict("users", User), shared.dict("users", NewUser)

    async def compare_and_swap(value):
        await old.set("ann", value, if_version=(await old.entry("ann")).version)

    async def read_and_set(users):
        ann = await users.get("ann")
        users.set("ann", replace(ann, visits=ann.visits + 1))

    writes = [
        lambda value: old.set("ann", value, ttl="1h"),
        lambda value: old.replace("ann", value),
        lambda value: old.update({"ann": value, "bob": value}),
        compare_and_swap,
        lambda value: old.transaction(lambda users: users.set("ann", value)),
        lambda _: old.transaction(read_and_set),
    ]
    for visits, write in enumerate(writes, start=1):
        await write(User(visits))
        assert await new.get("ann") == NewUser(visits, is_banned=True)

    assert await new.get("bob") == NewUser(3)
    assert not await old.replace("missing", User(1))


async def test_every_write_of_a_blocking_dict_keeps_a_newer_field(cluster, shared):
    def write():
        with kit.connect_blocking(cluster.addrs[1]) as blocking:
            old = blocking.dict("users", User)
            old.set("ann", User(1))
            old.replace("ann", User(2))
            old.set("ann", User(3), if_version=old.update({"ann": User(0)}))
            old.transaction(lambda users: users.set("ann", User(users.get("ann").visits + 1)))

    await asyncio.to_thread(write)
    assert await shared.dict("users").get("ann") == user(4)


async def test_a_value_that_was_read_earlier_does_not_undo_a_change_of_a_newer_field(shared):
    old, new = shared.dict("users", User), shared.dict("users", NewUser)
    for ann in (await old.get("ann"), (await old.contents())["ann"]):
        await new.set("ann", NewUser(0, is_banned=False))
        await old.set("ann", ann)
        assert await new.get("ann") == NewUser(0, is_banned=False)


async def test_newer_fields_stay_with_their_key(shared):
    old = shared.dict("users", User)
    await shared.dict("users").set("bob", user(1, False))

    await old.update(dict.fromkeys(["bob", "cy"], await old.get("ann")))
    assert await shared.dict("users").contents() == {"ann": user(0), "bob": user(0, False), "cy": {"visits": 0}}


async def test_a_key_that_is_deleted_and_set_again_has_only_the_declared_fields(shared):
    async def rewrite(users):
        ann = await users.get("ann")
        users.delete("ann")
        users.set("ann", ann)

    await shared.dict("users", User).transaction(rewrite)
    assert await shared.dict("users").get("ann") == {"visits": 0}


async def test_a_refused_write_changes_nothing_and_a_conflict_is_reported_first(shared):
    teams, stored = shared.dict("teams", list[User]), [user(0)]
    outdated = await shared.dict("teams").set("red", [])
    current = await shared.dict("teams").set("red", stored)

    for code, write in [
        ("unknown_field", lambda: teams.update({"blue": [], "red": [User(1)]})),
        ("unknown_field", lambda: teams.transaction(lambda keys: keys.set("red", [User(1)]))),
        ("unknown_field", lambda: teams.set("red", [User(1)], if_version=current)),
        ("changed", lambda: teams.set("red", [User(1)], if_version=outdated)),
    ]:
        with pytest.raises(Refused) as raised:
            await write()
        assert raised.value.code == code
    assert await shared.dict("teams").contents() == {"red": stored}


async def test_a_field_that_is_written_between_the_read_and_the_write_stays(shared):
    old, untyped = shared.dict("users", User), shared.dict("users")
    for number in range(10):
        await asyncio.gather(old.set(f"{number}", User(1)), untyped.set(f"{number}", user(0)))
        assert (await untyped.get(f"{number}"))["is_banned"]


async def test_concurrent_writes_all_succeed_also_on_one_key(shared):
    old = shared.dict("users", User)
    keys = [f"user {number}" for number in range(30)]

    versions = await asyncio.gather(*(old.set(key, User(1), ttl="1h") for key in keys), old.set("ann", User(1)))
    assert [(await old.entry(key)).version for key in (*keys, "ann")] == versions
    assert await old.ttl(keys[-1]) <= 3600 < await old.ttl("ann")

    assert all(await asyncio.gather(*(write("ann", User(2)) for write in [old.set, old.replace] * 10)))
    assert await shared.dict("users").get("ann") == user(2)


async def test_concurrent_writes_of_a_key_without_newer_fields_all_succeed(shared):
    users = shared.dict("users", User)
    await users.set("bob", User(0))
    assert all(await asyncio.gather(*(write("bob", User(1)) for write in [users.set, users.replace] * 10)))
    assert await shared.dict("users").get("bob") == {"visits": 1}


@pytest.mark.parametrize("method", ["set", "replace"])
async def test_older_writers_of_a_busy_key_never_undo_a_change_of_a_newer_field(shared, method):
    write, untyped = getattr(shared.dict("users", User), method), shared.dict("users")
    changes = untyped.changes(since=await untyped.set("ann", {"visits": 0, "level": 0}))

    older = asyncio.gather(*(write("ann", User(1)) for _ in range(10)))
    for level in range(1, 31):
        await untyped.set("ann", {"visits": 0, "level": level})
    await older

    levels = [(await anext(changes)).value["level"] for _ in range(40)]
    assert levels == sorted(levels)
