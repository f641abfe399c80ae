"""The library's commands that change a datastore's rows, without a cluster."""

import enum
import random
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time
from typing import Annotated, Literal, NamedTuple
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from msgspec import Meta, msgpack

from raftify_ffi import Index, Refused, StoredAs, Table, Unique, UniqueViolation
from raftify_ffi._admin.change_summaries import changes_of
from raftify_ffi._datastore.admin import table_repair
from raftify_ffi._formats import INTERNAL_PREFIX
from raftify_ffi._model.call_format import headroom_prefix
from raftify_ffi._model.prepare import FULL
from raftify_ffi._tables.keys import key_codec
from raftify_ffi._values.json.untyped import OMITTED
from support.replicated import seeded_types
from support.replicated.admin import admin_of, by_hand, encoded, key
from support.replicated.row_releases import Deployment, release


@dataclass
class User:
    email: str
    age: Annotated[int, Meta(ge=0)] = 0


@dataclass
class NewUser:
    email: str
    age: int = 0
    nick: str = ""


def desk_with(row, **fields):
    return release({"users": Annotated[Table[int, row], Unique("email"), Index("age")], **fields})


def user(email, **fields):
    return encoded({"email": email, **fields})


def start(desk=None):
    deployment = Deployment(desk or desk_with(User))
    return deployment, admin_of(deployment)


async def test_each_command_returns_the_row_before_and_after_and_is_named_in_the_log():
    deployment, admin = start()
    first, second = user("a", age=1), user("a", age=2)

    assert msgspec.structs.astuple(await admin.set("users", key(1), first)) == (None, first)
    assert msgspec.structs.astuple(await admin.merge("users", key(1), {"age": encoded(2)})) == (first, second)
    assert deployment.state.users.by("email").get("a") == User("a", 2)
    assert msgspec.structs.astuple(await admin.delete("users", key(1))) == (second, None)
    assert msgspec.structs.astuple(await admin.delete("users", key(1))) == (None, None)
    assert await admin.upsert("users", [(key(2), first)]) == 1

    names = [changes_of(entry).partition(" (")[0] for entry in deployment.log[1:]]
    assert names == ["table set", "table set", "table delete", "table delete", "table import"]
    await deployment.assert_equal()


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (b"", "not one MessagePack value"),
        (user("a") + b"\0", "not one MessagePack value"),
        (user("a")[:-1], "not one MessagePack value"),
        (b"\x91" * 100_000 + b"\0", "Desk.users"),
        (encoded([1]), "not array"),
        (encoded({"age": 1}), r"email is missing"),
        (user(5), r"email must be str, not int"),
        (user("a", age="5"), r"age must be int"),
        (user("a", age=True), r"age must be int, not bool"),
        (user("a", nick=""), r"has no field 'nick' \(it has: age, email\)"),
        (user(msgspec.Raw(b"\xa1\xff")), "email must be str"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_an_invalid_row_is_refused_with_its_field(row, reason):
    deployment, admin = start()
    with pytest.raises(Refused, match=reason) as raised:
        await admin.set("users", key(1), row)
    assert (raised.value.code, raised.value.committed) == ("raftify.invalid_row", False)
    assert not deployment.leader.state.users and len(deployment.log) == 1


@pytest.mark.parametrize(
    ("annotation", "valid", "invalid"),
    [
        (int, 5, [b"", b"\x82\x00\x05", b"\x81"]),
        (str, "é", [b"\xff"]),
        (bool, True, [b"", b"\3"]),
        (UUID, UUID(int=1), [b"short"]),
        (date, date.max, [bytes(3), b"\xff\xff\xff"]),
        (datetime, datetime(2030, 1, 1, tzinfo=UTC), [bytes(8), b"\xff" * 8]),
        (Literal["a", 1], "a", [b"", b"\3b", b"\1\2"]),
        (tuple[str, int], ("a\0", 1), [b"a\0\1", b"a\0\1\x80\0\1b\0\1", b"a\0\0\1\x80\0\1"]),
    ],
)
async def test_only_the_one_encoding_of_a_key_is_accepted(annotation, valid, invalid):
    deployment, admin = start(release({"rows": Table[annotation, int]}))
    for data in invalid:
        with pytest.raises(Refused, match=r"a key of Desk\.rows must be"):
            await admin.set("rows", data, encoded(1))
    await admin.set("rows", key_codec(annotation).encode(valid), encoded(1))
    assert dict(deployment.state.rows) == {valid: 1}


@dataclass(frozen=True)
class Checked:
    low: int
    high: int

    def __post_init__(self):
        if self.low > self.high:
            raise ValueError("low is above high")


class Model(pydantic.BaseModel):
    name: str = pydantic.Field("x", max_length=3)
    size: int = 0

    @pydantic.field_validator("size")
    @classmethod
    def reject(cls, value):
        raise ValueError("no size is valid")


async def test_constraints_and_post_init_apply_but_validators_do_not():
    short = Annotated[str, pydantic.StringConstraints(max_length=1)]
    tables = {"ranges": Table[int, Checked], "models": Table[int, Model], "codes": Table[short, int]}
    deployment, admin = start(desk_with(User, **tables))
    await admin.set("models", key(1), encoded({"name": "ok", "size": 1}))

    for name, at, row, reason in [
        ("users", key(1), user("a", age=-1), r">= 0 - at `\$.age`"),
        ("models", key(1), encoded({"name": "too long"}), "at most 3 characters"),
        ("codes", b"ab", encoded(1), "at most 1 character"),
        ("ranges", key(1), encoded({"low": 2, "high": 1}), "cannot decode it: .*low is above high"),
    ]:
        with pytest.raises(Refused, match=reason):
            await admin.set(name, at, row)
    assert len(deployment.log) == 2


async def test_a_restored_violation_does_not_prevent_other_changes():
    deployment, admin = start()
    await admin.upsert("users", [(key(1), user("a", age=-1))], restores=True)
    await admin.merge("users", key(1), {"email": encoded("b")})

    with pytest.raises(Refused, match="age"):
        await admin.merge("users", key(1), {"age": encoded(-2)})
    assert deployment.state.users[1] == User("b", -1)


class OldShare(NamedTuple):
    can_edit: bool = True
    name: str = ""


@dataclass
class OldFile:
    id: UUID
    shares: list[OldShare]
    owner: str = "root"
    is_public: bool = True


class Share(NamedTuple):
    can_edit: bool = False
    name: str = ""


@dataclass
class File:
    shares: list[Share]
    owner: str
    id: UUID = field(default_factory=uuid4)
    is_shared: Annotated[bool, StoredAs("is_public")] = False


async def test_a_new_row_gets_the_defaults_that_the_leaders_class_has_today():
    deployment, admin = start(release({"files": Table[int, OldFile]}))
    new = release({"files": Table[int, File]})
    deployment.lead(new)
    deployment.follow(new)

    row = encoded({"owner": "ann", "shares": [[msgspec.Raw(OMITTED), "bob"]]})
    await admin.set("files", key(1), row)
    await admin.set("files", key(2), row)
    first, second = deployment.state.files.values()
    assert (first.is_shared, first.shares) == (False, [Share(False, "bob")])
    assert first.id != second.id

    with pytest.raises(Refused, match="owner is missing"):
        await admin.set("files", key(3), encoded({"shares": []}))


async def test_a_dry_run_logs_nothing_and_predicts_the_growth(unhurried):
    deployment, admin = start()
    await admin.set("users", key(1), user("a"))
    rows, size = [(key(1), user("b" * 300)), (key(2), user("a"))], deployment.leader.state_size()

    preview = await admin.preview("users", rows)
    assert (preview.count, len(deployment.log)) == (2, 2)
    assert [claim.holder for claim in preview.claims] == [None, key(1)]

    assert await admin.upsert("users", rows, sharing=[key(2)]) == 2
    assert deployment.leader.state_size() - size == pytest.approx(preview.growth, abs=1)


async def test_an_upsert_may_be_told_to_replace_no_row():
    _, admin = start()
    await admin.set("users", key(1), user("a"))

    assert await admin.upsert("users", [(key(1), user("a"))], replaces=False) == 1
    with pytest.raises(Refused, match="another row with this key"):
        await admin.upsert("users", [(key(1), user("b"))], replaces=False)


class Point(NamedTuple):
    x: int
    y: int = 7
    z: int = 8


class Cat(msgspec.Struct, tag=True):
    lives: int
    toy: str | msgspec.UnsetType = msgspec.UNSET


class Dog(msgspec.Struct, tag=True):
    tricks: int


async def test_a_merge_replaces_fields_in_every_kind_of_record():
    tables = {"models": Table[int, Model], "points": Table[int, Point], "pets": Table[int, Cat | Dog | None]}
    deployment, admin = start(release(tables))
    deployment.run(lambda desk: desk.models.update({1: Model()}))
    await admin.set("points", key(1), encoded([1]))
    await admin.upsert("pets", [(key(1), encoded(Cat(9)))])
    await admin.set("pets", key(2), encoded(None))

    await admin.merge("models", key(1), {"size": encoded(3)})
    await admin.merge("points", key(1), {"z": encoded(3)})
    await admin.merge("pets", key(1), {"lives": encoded(8)})
    state = deployment.state
    assert (state.models[1].size, state.models[1].model_fields_set) == (3, {"size"})
    assert (state.points[1], state.pets[1]) == (Point(1, 7, 3), Cat(8))

    for number, name, reason in [(1, "tricks", "no field"), (1, "type", "no field"), (2, "lives", "no named fields")]:
        with pytest.raises(Refused, match=reason):
            await admin.merge("pets", key(number), {name: encoded(1)})
    with pytest.raises(Refused) as raised:
        await admin.merge("pets", key(3), {"lives": encoded(1)})
    assert raised.value.code == "raftify.no_row"


@dataclass
class Meeting:
    at: datetime
    daily: time
    room: UUID


async def test_a_value_is_stored_as_a_command_would_have_encoded_it():
    deployment, admin = start(release({"rows": Annotated[Table[int, Meeting], Index("at"), Unique("room")]}))
    paris = ZoneInfo("Europe/Paris")
    meeting = Meeting(datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=paris), time(9, tzinfo=paris), UUID(int=255))
    deployment.run(lambda desk: desk.rows.update({1: meeting}))
    row = await admin.get("rows", key(1))
    assert (await admin.set("rows", key(1), row)).after == row

    change = await admin.merge("rows", key(1), {"room": encoded(meeting.room.hex.upper())})
    assert change.after == row
    with pytest.raises(Refused, match=r"at must be datetime: .*Europe/Parix"):
        await admin.set("rows", key(1), row.replace(b"Paris", b"Parix"))


class OldState(enum.Enum):
    OPEN = "open"


class NewState(enum.Enum):
    OPEN = "open"
    DONE = "done"


async def test_what_the_leaders_release_does_not_know_is_kept_and_can_be_written():
    old = desk_with(User, states=Table[int, OldState])
    new = desk_with(NewUser, states=Table[int, NewState], notes=Table[int, str])
    deployment, admin = start(new)
    await admin.set("users", key(1), user("a", nick="ann"))
    deployment.lead(old)

    await admin.merge("users", key(1), {"age": encoded(3)})
    await admin.set("users", key(2), user("b", nick="bob"))
    await admin.set("states", key(1), encoded("done"))
    await admin.set("notes", key(1), encoded("text"))
    state = deployment.state
    assert dict(state.users) == {1: NewUser("a", 3, "ann"), 2: NewUser("b", 0, "bob")}
    assert (state.states[1], state.notes[1]) == (NewState.DONE, "text")
    await deployment.assert_equal()


async def test_an_added_table_can_be_filled_before_any_command_has_recorded_it():
    deployment, admin = start()
    new = desk_with(User, notes=Table[int, str])
    deployment.lead(new)
    deployment.follow(new)
    assert [field.name for field in (await admin.listing()).fields] == ["notes", "users"]

    await admin.set("notes", key(1), encoded("text"))
    await deployment.restart(new)
    assert dict(deployment.state.notes) == {1: "text"}


async def test_a_field_is_set_for_the_later_commands_of_its_batch_and_undone_with_it():
    deployment, admin = start(release({"next_id": int, "span": Checked | None}, {"next_id": 1, "span": None}))
    assert msgspec.structs.astuple(await admin.set_field("next_id", encoded(5))) == (encoded(1), encoded(5))

    deployment.use_bodies([lambda desk: setattr(desk, "next_id", desk.next_id + 1)])
    increment = deployment.encode(type(deployment.state).run, 0)
    calls = [increment, by_hand(call="set_field", name="next_id", value=encoded(9)), b"junk", increment]
    deployment.prepare(*calls)
    assert deployment.leader.state.next_id == 5
    assert msgpack.decode(deployment.commit(*calls)[1]) == {"before": encoded(6), "after": encoded(9)}
    assert deployment.state.next_id == 10

    for name, value, reason in [("next_id", "1", "must be int"), ("span", {"low": 2, "high": 1}, "cannot decode")]:
        with pytest.raises(Refused, match=reason):
            await admin.set_field(name, encoded(value))
    with pytest.raises(Refused, match="use one of next_id, span"):
        await admin.set_field("id", encoded(1))
    await deployment.assert_equal()


@pytest.fixture
def unhurried(monkeypatch):
    monkeypatch.setattr(table_repair, "_MAX_UPSERT_SECONDS", 1000.0)


@pytest.mark.parametrize(("third", "error"), [(user("a"), UniqueViolation), (user(1), Refused)])
async def test_an_upsert_commits_the_rows_before_a_rejected_one(unhurried, third, error):
    deployment, admin = start()
    rows = [(key(1), user("a")), (key(2), user("b")), (key(3), third), (key(4), user("d"))]
    assert await admin.upsert("users", rows) == 2
    with pytest.raises(error):
        await admin.upsert("users", rows[2:])
    assert list(deployment.state.users) == [1, 2]
    await deployment.assert_equal()


async def test_an_upsert_is_limited_in_rows_bytes_and_time(unhurried, monkeypatch):
    deployment, admin = start()
    rows = [(key(number), user(str(number))) for number in range(1100)]
    assert await admin.upsert("users", rows) == 1000
    assert await admin.upsert("users", [(key(number), user(str(number) * 100_000)) for number in range(5)]) == 2
    assert await admin.upsert("users", [(key(1), user("x" * 1_000_000)), *rows]) == 1

    (verdict,) = deployment.prepare(by_hand(call="upsert", table="users", rows=rows))
    assert "send between 1 and 1,000" in verdict.text
    monkeypatch.setattr(table_repair, "_MAX_UPSERT_SECONDS", -1.0)
    assert await admin.upsert("users", rows) == 1


async def test_a_full_state_accepts_only_what_does_not_grow():
    deployment, admin = start()
    await admin.set("users", key(1), user("long"))
    grow = by_hand(call="set", table="users", key=key(2), row=user("b"))
    shrink = by_hand(call="set", table="users", key=key(1), row=user("a"))
    delete = by_hand(call="delete", table="users", key=key(1))

    assert deployment.prepare(grow, is_full=True) == [FULL]
    assert [type(deployment.prepare(call, is_full=True)[0]) for call in (shrink, delete)] == [bytes, bytes]
    await deployment.assert_equal()


def test_a_command_within_a_wrapper_or_with_an_unknown_option_is_refused():
    deployment, _ = start()
    call = by_hand(call="set", table="users", key=key(1), row=user("a"))
    bare = msgspec.Raw(call[call.index(b"\x84") :])
    calls = [
        headroom_prefix(50) + call,
        INTERNAL_PREFIX + call,
        bytes(bare),
        encoded(["raftify", 1, "set", bare]),
        encoded(["Desk", 1, "table set", bare]),
        encoded(["Desk", 1, "run", {"number": 0, "$caller": call}]),
        by_hand(call="set", table="users", key=key(1), row=user("a"), only_if_absent=True),
        by_hand(call="list"),
        by_hand(call="set", table="user", key=key(1), row=user("a")),
    ]
    assert [verdict for verdict in deployment.commit(*calls) if not isinstance(verdict, Refused)] == []
    assert len(deployment.log) == 1

    with pytest.raises(Refused, match="expected the name of a part"):  # the kit rejects it when it is applied
        deployment.commit(encoded(["Desk", 1, "set", bare, [call]]))


# ---- properties ------------------------------------------------------------------------------------------------------


async def check_type(sample, seed):
    """What a command has stored is accepted unchanged, and whatever else is accepted can be read and written back."""
    try:
        deployment, admin = start(release({"rows": Table[int, sample.annotation]}))
    except TypeError:
        return
    rng, declared = random.Random(seed), deployment.state.rows.declared

    for number in range(4):
        try:
            row = declared.encode(sample.value(2 * (seed + number)))
            declared.decode(row)
        except TypeError, ValueError, msgspec.ValidationError:
            continue
        if b"total" in row:  # msgspec also encodes an annotated property, which is not a field
            continue
        stored = (await admin.set("rows", key(1), row)).after
        assert stored == row if declared.has_own_fields(row) else declared.completed(stored) == declared.completed(row)

        try:
            change = await admin.set("rows", key(1), seeded_types.mutated(rng, row))
        except Refused as error:
            code = error.code
        else:
            code = "raftify.invalid_row"
            deployment.run(lambda desk: desk.rows[1])
            assert (await admin.set("rows", key(1), change.after)).after == change.after
        assert code == "raftify.invalid_row"


async def test_the_check_accepts_the_rows_of_every_basic_type():
    for number, sample in enumerate(seeded_types.basic_types()):
        await check_type(sample, number)


@pytest.mark.parametrize("seed", range(10))
async def test_the_check_accepts_the_rows_of_nested_types(seed):
    for number in range(10 * seed, 10 * seed + 10):
        await check_type(seeded_types.nested_type(number, version=1), number)


@pytest.mark.parametrize("seed", range(10))
async def test_batches_of_commands_and_repairs_match_a_model(unhurried, seed):
    rng, desk = random.Random(seed), desk_with(User)
    deployment, admin = start(desk)
    model: dict[int, User] = {}

    def store(rows, number, row):
        is_taken = any(other.email == row.email for at, other in rows.items() if at != number)
        if not is_taken:
            rows[number] = row
        return not is_taken

    def any_call(rows, bodies):
        number, row = rng.randrange(8), User(rng.choice("abcdefgh"), rng.randrange(4))
        kind = rng.choice(["set", "merge", "delete", "upsert", "command", "assign"])
        if kind == "set":
            store(rows, number, row)
            return by_hand(call=kind, table="users", key=key(number), row=encoded(row))
        if kind == "merge":
            if number in rows:
                store(rows, number, User(row.email, rows[number].age))
            return by_hand(call=kind, table="users", key=key(number), fields={"email": encoded(row.email)})
        if kind == "delete":
            rows.pop(number, None)
            return by_hand(call=kind, table="users", key=key(number))
        if kind == "upsert":
            several = [(rng.randrange(8), User(rng.choice("abcdefgh"), 1)) for _ in range(4)]
            # It stops before a key or an email that an earlier one of its rows has changed.
            old, changed = dict(rows), set()
            for at, one in several:
                was_taken = any(other.email == one.email for number, other in old.items() if number != at)
                if at in changed or was_taken or not store(rows, at, one):
                    break
                changed |= {at} if one != old.get(at) else set()
            return by_hand(call=kind, table="users", rows=[(key(at), encoded(one)) for at, one in several])
        if kind == "command":
            store(rows, number, row)
            bodies.append(lambda state: state.users.update({number: row}))
        else:
            rows.pop(number, None)
            bodies.append(lambda state: setattr(state, "users", {k: v for k, v in state.users.items() if k != number}))
        return deployment.encode(desk.run, len(bodies) - 1)

    for _ in range(30):
        rows, bodies = dict(model), []
        calls = [any_call(rows, bodies) for _ in range(rng.randint(1, 5))]
        deployment.use_bodies(bodies)
        if rng.random() < 0.2:
            deployment.prepare(*calls)  # the leader is deposed before it logs them
        else:
            deployment.commit(*calls)
            model = rows
        if rng.random() < 0.1:
            await deployment.restart(desk)

        by_age = [key(at) for at in sorted(model, key=lambda at: (model[at].age, at))]
        assert dict(deployment.leader.state.users) == model
        assert [at for at, _ in (await admin.scan_index("users", ["age"])).rows] == by_age
        assert {at: msgpack.decode(row, type=User) for at, row in (await admin.scan("users")).rows} == {
            key(at): row for at, row in model.items()
        }
        await deployment.assert_equal()
