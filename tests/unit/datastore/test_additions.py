"""Releases of a datastore that add, lack or retire tables and fields, and releases that conflict."""

import enum
import random
import re
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

import pytest

from raftify_ffi import Datastore, Refused, Table, WrongDirectory, command
from raftify_ffi._new_machine import new_machine
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair

TABLE = Table[str, int]


class Base(Datastore):
    @command
    def put(self, name: str, value: int) -> None:
        if isinstance(getattr(self, name), Table):
            getattr(self, name)[str(value % 5)] = value
        else:
            setattr(self, name, value)

    @command
    def assign(self, name: str, value: str) -> None:
        setattr(self, name, value)


def release(keywords=(), /, **fields):
    """A table is given by its type, and any other field by its default."""
    defaults = {name: value for name, value in fields.items() if isinstance(value, (int, str))}
    annotations = fields | {name: type(value) for name, value in defaults.items()}
    return type("Desk", (Base,), {"__annotations__": annotations, **defaults}, **dict(keywords))


async def mixed(first, leader, follower):
    """Returns two releases that have started on the state of a first one."""
    pair = Pair(first)
    pair.call(Base.put, "users", 1)
    snapshot = await snapshot_of(pair.leader)
    pair.leader, pair.follower = new_machine(leader()), new_machine(follower())
    pair.leader.restore(snapshot)
    pair.follower.restore(snapshot)
    return pair


def swap(pair):
    pair.leader, pair.follower = pair.follower, pair.leader


FIRST = release(users=TABLE)
SECOND = release(users=TABLE, notes=TABLE, count=7)


# ---- additions -------------------------------------------------------------------------------------------------------


async def test_a_follower_has_its_additions_before_they_are_recorded():
    pair = await mixed(FIRST, FIRST, SECOND)
    pair.call(Base.put, "users", 2)

    assert (len(pair.state.users), dict(pair.state.notes), pair.state.count) == (2, {}, 7)
    await pair.assert_equal()


async def test_an_extension_that_is_discarded_leaves_no_trace():
    pair = await mixed(FIRST, SECOND, FIRST)
    notes = pair.leader.state.notes
    pair.prepare(pair.encode(Base.put, "notes", 1), pair.encode(Base.put, "count", 1))
    assert (len(notes), pair.leader.state.count) == (0, 7)
    await pair.assert_equal()

    pair.commit(pair.encode(Base.put, "count", 8), pair.encode(Base.put, "notes", 2))
    assert (dict(notes), pair.leader.state.count) == ({"2": 2}, 8)
    await pair.assert_equal()


async def test_an_older_release_keeps_what_it_does_not_know():
    pair = await mixed(FIRST, SECOND, FIRST)
    pair.call(Base.put, "notes", 3)
    pair.call(Base.put, "count", 9)
    assert not hasattr(pair.state, "notes")

    await pair.restart(FIRST)
    pair.call(Base.put, "users", 2)
    await pair.restart(SECOND)

    assert (dict(pair.state.notes), pair.state.count) == ({"3": 3}, 9)


async def test_the_first_recorded_default_wins():
    pair = await mixed(FIRST, release(users=TABLE, count=1), release(users=TABLE, count=2))
    assert pair.state.count == 2

    pair.call(Base.put, "users", 2)
    swap(pair)
    pair.call(Base.put, "users", 3)

    assert (pair.leader.state.count, pair.state.count) == (1, 1)


async def test_a_dataclass_field_can_be_added():
    @dataclass
    class Desk(Base):
        users: TABLE = field(default_factory=Table)
        count: int = field(default=3)
        tags: frozenset[str] = field(default_factory=frozenset)

    pair = await mixed(FIRST, Desk, Desk)
    pair.call(Base.put, "users", 2)
    assert (pair.state.count, pair.state.tags) == (3, frozenset())


async def test_a_field_of_the_class_needs_a_constant_default():
    class Desk(Base):
        users: TABLE
        count: int

        def __init__(self):
            self.count = 0

    with pytest.raises(WrongDirectory, match=r"Desk\.count was added without a constant default.*`\| None = None`"):
        await Pair(FIRST).restart(Desk)


async def test_releases_with_different_additions_lead_in_turn(caplog):
    pair = await mixed(FIRST, release(users=TABLE, left=TABLE), release(users=TABLE, right=0))
    pair.call(Base.put, "left", 1)
    assert "may not start again: Desk adds right and lacks left" in caplog.text
    swap(pair)
    pair.call(Base.put, "right", 2)
    await pair.assert_equal()

    await pair.restart(release(users=TABLE, left=TABLE, right=0))
    assert (dict(pair.state.left), pair.state.right) == ({"1": 1}, 2)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Table[str, int], Table[str, int | None]),
        (Table[str, list[Literal["a"]]], Table[str, list[Literal["a", "b"] | None]]),
        (Table[str, Literal[1]], Table[str, enum.Enum("Color", {"RED": 1, "BLUE": 2})]),
        (Table[tuple[int, Literal["a"]], int], Table[tuple[int, Literal["a", "b"]], int]),
    ],
)
async def test_a_type_is_widened_and_rolled_back(old, new):
    pair = await mixed(*[release(users=TABLE, rows=one) for one in (old, new, old)])
    pair.call(Base.put, "users", 2)
    await pair.assert_equal()

    await pair.restart(release(users=TABLE, rows=old))
    assert len(pair.state.users) == 2


# ---- retiring --------------------------------------------------------------------------------------------------------


async def test_a_retired_table_keeps_its_data_and_allows_an_addition():
    pair = await mixed(SECOND, SECOND, SECOND)
    pair.call(Base.put, "notes", 3)

    await pair.restart(release({"retired": ["notes", "count"]}, users=TABLE, more=TABLE))
    pair.call(Base.put, "more", 4)
    await pair.restart(SECOND)

    assert dict(pair.state.notes) == {"3": 3}


async def test_a_subclass_inherits_the_retired_names():
    class Desk(release({"retired": ["notes", "count"]}, users=TABLE)):
        count: int = 0
        more: TABLE

    pair = await mixed(SECOND, Desk, Desk)
    assert pair.state.count == 7


class User(NamedTuple):
    name: str


@pytest.mark.parametrize(
    ("retired", "message"),
    [
        ("notes", r"must be a list of names, such as \['notes'\]"),
        ([User], "must be a list of names"),
        (["users"], "'users', but Desk still declares it"),
        (["a, b"], "that is not a name"),
        (["User.name"], "'User.name', but User still declares it"),
        (["Usr.nick"], r"no record named Usr \(its records: User\)"),
        (["Desk.notes"], "has no prefix; write 'notes'"),
    ],
)
def test_a_wrong_retired_entry_is_named(retired, message):
    with pytest.raises(TypeError, match=message):
        release({"retired": retired}, users=Table[str, User])


class Nicknamed(NamedTuple):
    name: str
    nick: str = ""


@pytest.mark.parametrize(
    ("entry", "meant"),
    [("nick", "User.nick"), ("User.nik", "User.nick"), ("ntoes", "notes"), ("User.nick", None), ("visitors", None)],
)
async def test_a_refused_start_corrects_a_misspelled_entry(entry, meant):
    pair = Pair(release(users=Table[str, Nicknamed], notes=TABLE))

    with pytest.raises(WrongDirectory, match="may be a rename") as raised:
        await pair.restart(release({"retired": [entry]}, users=Table[str, User], more=TABLE))

    assert re.findall(r"did you mean '(.*?)'", str(raised.value)) == ([meant] if meant else [])


# ---- conflicts -------------------------------------------------------------------------------------------------------

CONFLICTING = release(users=TABLE, notes=Table[str, str], count="", more=TABLE)


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_a_conflict_fails_only_the_calls_that_touch_it(by_snapshot):
    pair = await mixed(FIRST, SECOND, SECOND if by_snapshot else CONFLICTING)
    running = (await mixed(FIRST, CONFLICTING, FIRST)).leader
    pair.call(Base.put, "notes", 3)
    pair.call(Base.put, "count", 9)
    if by_snapshot:
        running.restore(await snapshot_of(pair.leader))
        pair.follower = running
    swap(pair)

    for call in [(Base.put, "notes", 1), (Base.assign, "notes", ""), (Base.assign, "count", "text")]:
        with pytest.raises(Refused, match=rf"cannot use {call[1]}, .* was int, but is now str") as raised:
            pair.call(*call)
        assert raised.value.retryable
    pair.call(Base.put, "more", 4)

    assert (dict(pair.state.notes), pair.state.count, dict(pair.leader.state.more)) == ({"3": 3}, 9, {"4": 4})
    await pair.assert_equal()


async def test_only_the_last_schema_of_a_replay_decides_the_start():
    pair = await mixed(release(users=TABLE, old=TABLE), release(users=TABLE, old=TABLE, new=TABLE), FIRST)
    pair.call(Base.put, "new", 1)

    def replay(cls):
        other = Pair(release(users=TABLE, old=TABLE))
        other.follower = new_machine(cls())
        other.follower.begin_start()
        other.leader, other.index = new_machine(pair.leader.interface.cls()), 0
        for entry in pair.log:
            other.apply(entry)
        return other.follower

    accepted = replay(release(users=TABLE, new=TABLE))
    accepted.finish_start()
    assert dict(accepted.state.new) == {"1": 1}

    refused = replay(release(users=TABLE, old=TABLE, renamed=TABLE))
    with pytest.raises(Refused, match="may be a rename"):
        len(refused.state.renamed)
    pair.leader = refused
    with pytest.raises(WrongDirectory, match="adds renamed and lacks new"):
        pair.prepare(pair.encode(Base.put, "users", 1))


# ---- migrations ------------------------------------------------------------------------------------------------------


def migrating(before, **keywords):
    return release({"version": 2, "before": before, **keywords}, users=TABLE)


async def test_a_migration_needs_a_class_that_covers_the_schema():
    pair = await mixed(SECOND, migrating(FIRST), migrating(FIRST))
    message = r'does not cover the recorded schema \(Desk.count is not declared; .*`retired=\["count", "notes"\]`'
    with pytest.raises(TypeError, match=f"version 1 of Desk stays active: .*{message}"):
        await pair.upgrade(2)
    assert "does not cover" in pair.leader.activation.obstacle_to_next_version()
    pair.call(Base.put, "users", 2)

    with pytest.raises(WrongDirectory, match=message):
        await mixed(SECOND, migrating(FIRST, activate="auto"), FIRST)

    await pair.restart(migrating(release({"retired": ["count", "notes"]}, users=TABLE)))
    await pair.upgrade(2)
    assert len(pair.state.users) == 2
    await pair.assert_equal()


async def test_a_migration_sees_additions_that_were_never_recorded():
    Next = release({"version": 2, "before": SECOND}, users=TABLE, notes=TABLE, count=0)
    pair = await mixed(FIRST, Next, Next)
    await pair.upgrade(2)
    assert (len(pair.state.notes), pair.state.count) == (0, 7)


def test_members_must_have_the_same_class_before_a_migration():
    befores = [FIRST, SECOND, release({"retired": ["notes"]}, users=TABLE)]
    hashes = {dict(new_machine(migrating(one)()).facts.supported_versions)[2] for one in befores}
    assert (len(hashes), len({one[:6] for one in hashes})) == (3, 1)


def test_members_must_have_the_same_defaults_before_a_migration():
    def hash_with(old_default, new_default):
        cls = release({"version": 2, "before": release(count=old_default)}, count=new_default)
        return dict(new_machine(cls()).facts.supported_versions)[2]

    assert len({hash_with(1, 1), hash_with(1, 1), hash_with(1, 2), hash_with(2, 1)}) == 3


# ---- against a model -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(10))
async def test_any_sequence_of_releases_keeps_every_value(seed):
    rng = random.Random(seed)
    #: The recorded tables and fields.
    model = {"users": {"1": 1}}
    pair = await mixed(FIRST, FIRST, FIRST)
    declared = {pair.leader: {"users": TABLE}, pair.follower: {"users": TABLE}}

    def conflicts(fields):
        return {name for name in fields if name in model and isinstance(model[name], dict) != (fields[name] is TABLE)}

    for step in range(60):
        action, fields = rng.choice(["restart", "swap", "discard", "install", "put", "put"]), declared[pair.leader]
        name = rng.choice(sorted(fields))
        if action == "restart":
            names = ["users", *(name for name in "abcdef" if rng.random() < 0.4)]
            fields = {name: TABLE if name in "users abc" or rng.random() < 0.1 else step for name in names}
            retired = sorted(model.keys() - fields.keys()) if rng.random() < 0.5 else []
            machine = new_machine(release({"retired": retired}, **fields)())
            is_rename = fields.keys() - model.keys() and model.keys() - fields.keys() - set(retired)
            if is_rename or conflicts(fields):
                with pytest.raises(WrongDirectory):
                    machine.restore(await snapshot_of(pair.follower))
            else:
                machine.restore(await snapshot_of(pair.follower))
                pair.follower, declared[machine] = machine, fields
        elif action == "swap":
            swap(pair)
        elif action == "discard":
            pair.prepare(pair.encode(Base.put, name, -1))
        elif action == "install":
            pair.follower.restore(await snapshot_of(pair.leader))
        elif name in conflicts(fields):
            with pytest.raises(Refused):
                pair.call(Base.put, name, step)
        else:
            pair.call(Base.put, name, step)
            model = {name: {} if value is TABLE else value for name, value in fields.items()} | model
            model[name] = model[name] | {str(step % 5): step} if fields[name] is TABLE else step

        await pair.assert_equal()
        for machine in (pair.leader, pair.follower):
            fields = declared[machine]
            for name in fields.keys() - conflicts(fields):
                assert getattr(machine.state, name) == model.get(name, {} if fields[name] is TABLE else fields[name])
