"""Indexes on a leader and a follower: their size, and what releases, alarms and migrations do to them."""

import asyncio
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from typing import Annotated, Literal
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import (
    Datastore,
    Index,
    QuotaExceeded,
    Refused,
    Replicated,
    Table,
    Timed,
    Unique,
    UniqueViolation,
    command,
)
from raftify_ffi._datastore.commands.draft_rows import DraftRows
from raftify_ffi._datastore.indexes.index_entries import IndexEntries
from raftify_ffi._datastore.indexes.row_reader import RowReader
from raftify_ffi._migrations import slices
from raftify_ffi._model.prepare import FULL
from raftify_ffi._new_machine import new_machine
from raftify_ffi._values.codec import zones
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastore_releases import load
from support.replicated.datastores import Pair, digest_of


@dataclass
class User:
    email: str
    note: str = ""
    seen: datetime | None = None


class Plain(Datastore, Timed, name="Desk"):
    users: Table[int, User]

    @command
    def put(self, key: int, email: str, note: str = "", zone: str | None = None) -> None:
        self.users[key] = User(email, note, None if zone is None else datetime.now(ZoneInfo(zone)))

    @command
    def fill(self, count: int) -> None:
        self.users = {key: User(f"user-{key}") for key in range(count)}

    @command
    def remove(self, key: int) -> None:
        del self.users[key]

    @command
    def remind(self, name: str) -> None:
        self.alarms.set(name, 1)

    def on_alarm(self, name: str) -> None:
        old, new = name.split(" to ")
        self.users.by("email").get(old).email = new


class Indexed(Plain, name="Desk"):
    users: Annotated[Table[int, User], Unique("email"), Index("seen")]


def emails(machine):
    return [user.email for _, user in machine.state.users.by("email").scan()]


async def chunks_of(machine):
    yield await snapshot_of(machine)


async def test_indexes_count_towards_the_size_and_towards_nothing_that_nodes_compare():
    pair = Pair(Indexed, Plain)
    assert pair.leader.facts.supported_versions == pair.follower.facts.supported_versions
    assert pair.leader.bootstrap.entry == pair.follower.bootstrap.entry
    empty = pair.leader.state_size()

    pair.call(Plain.fill, 100)
    assert await digest_of(pair.leader) == await digest_of(pair.follower)
    assert await snapshot_of(pair.leader) == await snapshot_of(pair.follower)
    assert pair.leader.state.users.size == pair.follower.state.users.size
    size = pair.leader.state_size()
    assert size > pair.follower.state_size() + 100 * len("user-00")

    await pair.restart(Indexed)
    assert pair.leader.state_size() == size
    pair.call(Plain.fill, 0)
    assert pair.leader.state_size() == empty


def test_the_quota_counts_what_a_command_adds_to_an_index():
    pair = Pair(Indexed)
    pair.call(Plain.put, 1, "a", "x" * 20)
    (same_row_size,) = pair.prepare(pair.encode(Plain.put, 1, "a" * 11, "x" * 10), is_full=True)
    (deletion,) = pair.prepare(pair.encode(Plain.remove, 1), is_full=True)
    assert same_row_size is FULL and isinstance(deletion, bytes)


@pytest.mark.parametrize("method", ["put", "fill"])
def test_the_leader_predicts_the_growth_of_its_indexes(method):
    def run(quota):
        pair = Pair(Indexed)
        pair.call(Plain.fill, 10)
        pair.leader.node_host.refresh_quota = lambda: pair.leader.size.set_limit(quota, True)
        arguments = [(20, "a" * 5000), (21, "b" * 5000)] if method == "put" else [(200,), (400,)]
        outcomes = pair.commit(*(pair.encode(getattr(Plain, method), *one) for one in arguments))
        return outcomes[-1], pair.leader.state_size()

    _, size = run(None)
    assert isinstance(run(size + 10)[0], bytes)
    assert isinstance(run(size - 10)[0], QuotaExceeded)


@pytest.mark.parametrize("record", ["@dataclass\nclass Job:", "class Job(NamedTuple):"])
def test_an_unchanged_value_touches_no_index(record):
    app = release("rank: int", record=record)
    pair = Pair(app.Queue)
    pair.call(app.Queue.put, 1, app.Job("a", 1))
    (index,) = pair.leader.state.jobs._data.observer.accounts()
    before = index.write_count
    pair.call(app.Queue.put, 1, app.Job("a", 2))
    assert index.write_count == before


def test_an_alarm_handler_looks_rows_up_and_is_undone_for_a_duplicate():
    pair = Pair(Indexed)
    pair.call(Plain.fill, 2)
    pair.call(Plain.remind, "user-0 to ann")
    pair.call(Plain.remind, "user-1 to ann")

    pair.fire_alarms(0)
    assert "has the same email" in pair.fire_alarms(5)["user-1 to ann"]
    assert emails(pair.follower) == ["ann", "user-1"]


def test_a_row_that_cannot_be_indexed_fails_only_the_lookups_of_that_index(monkeypatch):
    def missing(key):
        raise zones.MissingZone(key, "tzdata")

    pair = Pair(Plain, Indexed)
    (entry,) = pair.prepare(pair.encode(Plain.put, 7, "ann", "", "Asia/Seoul"))
    monkeypatch.setattr(zones, "_zone", missing)
    pair.apply(entry)

    users = pair.state.users
    with pytest.raises(ValueError, match=r'by\("seen"\) cannot index Indexed\.users\[7\]: .*Asia/Seoul'):
        users.by("seen").count()
    assert users.by("email").count() == 1

    pair.call(Plain.put, 7, "ann")
    assert list(users.by("seen").scan_keys()) == [7]


def test_a_leader_that_lacks_the_zone_of_a_row_accepts_no_value_that_may_duplicate_it(monkeypatch):
    class Bookings(Plain, name="Desk"):
        users: Annotated[Table[int, User], Unique("seen")]

        @command
        def book(self) -> None:
            self.users[8] = User("bob", seen=datetime.now(UTC))

    def missing(key):
        raise zones.MissingZone(key, "tzdata")

    pair = Pair(Bookings)
    (entry,) = pair.prepare(pair.encode(Plain.put, 7, "ann", "", "Asia/Seoul"))
    monkeypatch.setattr(zones, "_zone", missing)
    pair.apply(entry)

    with pytest.raises(Refused, match=r"cannot check that the seen of Bookings\.users is unique.*Asia/Seoul") as caught:
        pair.call(Bookings.book)
    assert caught.value.retryable

    pair.call(Plain.put, 9, "eve")
    pair.call(Plain.remove, 7)
    pair.call(Bookings.book)


@pytest.mark.parametrize(
    ("owner", "method"), [(IndexEntries, "update"), (DraftRows, "pop"), (DraftRows, "find_prefix")]
)
def test_an_undo_repairs_an_index_whose_update_was_interrupted(monkeypatch, owner, method):
    class Twice(Indexed, name="Desk"):
        @command
        def rename(self) -> None:
            self.users[0] = User("first")
            self.users.by("email").count()
            monkeypatch.setattr(owner, method, overflow)
            self.users[0] = User("second")
            self.users.by("email").count()

    def overflow(*_):
        monkeypatch.undo()
        raise RecursionError

    pair = Pair(Twice)
    pair.call(Plain.fill, 2)
    calls = pair.encode(Twice.rename), pair.encode(Plain.put, 5, "user-0"), pair.encode(Plain.put, 5, "first")
    interrupted, duplicate, free = pair.prepare(*calls)
    assert (type(interrupted.cause), type(duplicate.cause), type(free)) == (RecursionError, UniqueViolation, bytes)
    assert emails(pair.leader) == ["user-0", "user-1"]


async def test_a_restore_builds_indexes_in_slices_and_keeps_the_old_state_meanwhile(monkeypatch):
    source, pair = Pair(Plain), Pair(Indexed)
    source.call(Plain.fill, 500)
    pair.call(Plain.put, 1, "old")
    monkeypatch.setattr(slices, "SLICE_S", 0)

    updates, seen = [], set()
    read = RowReader.read
    monkeypatch.setattr(RowReader, "read", lambda *arguments: updates.append(None) or read(*arguments))
    restore = asyncio.ensure_future(pair.follower.restore_chunks(chunks_of(source.leader)))
    while not restore.done():
        assert emails(pair.follower) == ["old"] or len(updates) == 1000
        seen.add(len(updates))
        await asyncio.sleep(0)

    await restore
    assert len(seen) > 5
    assert (len(emails(pair.follower)), len(updates)) == (500, 1000)


# ---- releases --------------------------------------------------------------------------------------------------------


def release(fields="", indexes="Index('name')", more="", record="@dataclass\nclass Job:"):
    source = f"""
from raftify_ffi import Index, Unique

{record}
    name: str
    {fields}

class Queue(Datastore):
    jobs: Annotated[Table[int, Job], {indexes}]
    {more}

    @command
    def put(self, key: int, job: Job, table: str = "jobs") -> None:
        getattr(self, table)[key] = job

    @command
    def rename(self, old: str, new: str) -> int:
        for _, job in self.jobs.by("name").scan(prefix=(old,)):
            job.name = new
        return self.jobs.by("name").count(prefix=(new,))
"""
    return load(source)


@pytest.mark.parametrize("record", ["@dataclass\nclass Job:", "class Job(NamedTuple):", "class Job(BaseModel):"])
async def test_a_missing_field_is_indexed_with_its_recorded_default(record):
    old = release(record=record)
    first, second = (release(f"rank: int = {rank}", "Index('rank')", record=record) for rank in (1, 2))
    pair = Pair(old.Queue)
    pair.call(old.Queue.put, 0, old.Job(name="old"))

    await pair.restart(first.Queue)
    pair.follower = new_machine(second.Queue())
    await pair.follower.restore_chunks(chunks_of(pair.leader))
    assert list(pair.state.jobs.by("rank").scan_keys(prefix=(2,))) == [0]  # no leader has recorded one

    pair.call(first.Queue.put, 1, first.Job(name="new", rank=5))
    assert [(key, job.rank) for key, job in pair.state.jobs.by("rank").scan(1, 2)] == [(0, 1)]
    assert pair.state.jobs.by("rank").count() == 2


async def test_a_default_for_a_required_field_builds_no_index_again(monkeypatch):
    old, new = release("rank: int", "Index('rank')"), release("rank: int = 3", "Index('rank')")
    without_rank = release()
    pair = Pair(old.Queue)
    pair.call(old.Queue.put, 0, old.Job("old", 5))
    running = pair.follower

    await pair.restart(new.Queue)
    pair.follower = running
    with monkeypatch.context() as patch:
        patch.delattr(IndexEntries, "entries_for")  # it would block the event loop
        pair.call(new.Queue.put, 1, new.Job("new", 4))

    await pair.restart(without_rank.Queue)
    pair.follower = running
    pair.call(without_rank.Queue.put, 2, without_rank.Job("newest"))
    assert [(key, job.rank) for key, job in pair.state.jobs.by("rank").scan(3)] == [(2, 3), (1, 4), (0, 5)]


async def test_an_index_follows_an_added_item_that_another_release_displaces():
    record = "class Job(NamedTuple):"
    old, other = release(record=record), release("size: int = 0", record=record)
    ranked = release("rank: int = 1", "Index('rank')", record=record)
    pair = Pair(old.Queue)
    await pair.restart(ranked.Queue)
    running = pair.follower
    await pair.restart(other.Queue)
    pair.follower = running

    pair.call(other.Queue.put, 0, other.Job("job", size=7))
    assert list(pair.state.jobs.by("rank").scan(prefix=(1,))) == [(0, ranked.Job("job", rank=1))]


async def test_an_older_release_indexes_values_that_it_cannot_read():
    old = release("state: Literal['open'] = 'open'", "Index('state')")
    new = release("state: Literal['open', 'done'] | None = 'open'", "Index('state')")
    pair = Pair(new.Queue, old.Queue)
    for key, state in enumerate(["open", "done", None]):
        pair.call(new.Queue.put, key, new.Job("job", state))

    by_state = pair.state.jobs.by("state")
    assert list(by_state.scan_keys()) == [2, 1, 0]
    assert list(by_state.scan(prefix=("open",))) == [(0, old.Job("job"))]


def shop_with(row, *indexes):
    class Shop(Datastore):
        rows: Annotated[(Table[int, row], *indexes)] if indexes else Table[int, row]

        @command
        def put(self, key: int, value: row) -> None:
            self.rows[key] = value

        @command
        def remove(self, key: int) -> None:
            del self.rows[key]

    return Shop


Limit = make_dataclass("Limit", [("size", int)])
WiderLimit = make_dataclass("Limit", [("size", int | Literal["max"])])


@pytest.mark.parametrize(
    ("wider", "unknown"), [(WiderLimit, WiderLimit("max")), (Limit | Literal["gone"], "gone")], ids=["field", "row"]
)
async def test_a_node_keeps_applying_if_a_newer_release_adds_a_literal_to_an_indexed_type(wider, unknown):
    old, new = shop_with(Limit, Unique("size")), shop_with(wider)
    pair = Pair(old)
    pair.call(old.put, 1, Limit(5))
    running = pair.follower
    await pair.restart(new)
    pair.follower = running

    pair.call(new.put, 2, unknown)
    error = r"cannot index Shop\.rows\[2\]: it has a value that this release's type lacks"
    with pytest.raises(ValueError, match=error):
        pair.state.rows.by("size").get(5)

    await pair.restart(old)
    with pytest.raises(ValueError, match=error):
        pair.state.rows.by("size").get(5)
    pair.call(old.remove, 2)
    assert pair.state.rows.by("size").get(5) == Limit(5)


async def test_a_row_that_is_stored_for_a_lookup_keeps_its_unknown_fields():
    old, new = release(), release("rank: int = 0")
    pair = Pair(new.Queue)
    pair.call(new.Queue.put, 1, new.Job("a", rank=5))
    await pair.restart(old.Queue)
    assert pair.call(old.Queue.rename, "a", "b") == 1

    await pair.restart(new.Queue)
    assert list(pair.state.jobs.by("name").scan("b")) == [(1, new.Job("b", rank=5))]


async def test_an_added_table_has_its_indexes_and_counts_towards_the_size():
    old, new = release(), release(more="done: Annotated[Table[int, Job], Unique('name')]")
    pair = Pair(old.Queue)
    await pair.restart(new.Queue)
    assert pair.state.done.by("name").get("a") is None

    first, second = pair.commit(*(pair.encode(new.Queue.put, key, new.Job("a"), "done") for key in (1, 2)))
    assert isinstance(first, bytes) and isinstance(second.cause, UniqueViolation)
    assert pair.state.done.by("name").get("a") == new.Job("a")

    size = pair.follower.state_size()
    await pair.restart(new.Queue)
    assert pair.follower.state_size() == size


class Deterministic(Replicated, name="Desk"):
    users: dict[int, User]

    def __init__(self) -> None:
        self.users = {1: User("bob"), 2: User("ann")}


async def test_a_converted_class_gets_its_indexes():
    class Converted(Datastore, name="Desk", version=2, before=Deterministic):
        users: Annotated[Table[int, User], Unique("email")]

    pair = Pair(Deterministic)
    await pair.restart(Converted)
    await pair.upgrade(2)
    assert emails(pair.follower) == ["ann", "bob"]


@pytest.mark.parametrize("fails", [False, True])
async def test_a_migration_can_use_the_indexes_of_both_versions(fails):
    @dataclass
    class Account:
        login: str

    class Next(Datastore, Timed, name="Desk", version=2, before=Indexed):
        accounts: Annotated[Table[int, Account], Unique("login")]

        def upgrade(self, old: Indexed) -> None:
            self.accounts = {key: Account("same") for key, _ in old.users.by("email").scan("user-1")}
            next(self.accounts.by("login").scan())[1].login = "other"
            old.users.clear()
            if fails:
                raise ValueError("no")

    pair = Pair(Indexed)
    pair.call(Plain.fill, 4)
    await pair.restart(Next)
    if fails:
        with pytest.raises(ValueError, match="no"):
            await pair.upgrade(2)
        pair.call(Indexed.remove, 0)
        assert emails(pair.follower) == ["user-1", "user-2", "user-3"]
    else:
        await pair.upgrade(2)
        assert list(pair.state.accounts.by("login").scan_keys()) == [1, 2, 3]
        assert pair.state.accounts.by("login").get("other") == Account("other")
    await pair.assert_equal()
