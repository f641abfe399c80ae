"""A datastore's leader turns each command into an entry or a rejection, and every node applies the same bytes."""

import copy
import functools
import pickle
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import count
from typing import Annotated, Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pytest
from msgspec import msgpack
from pydantic import BaseModel

from raftify_ffi import (
    ApplyError,
    Datastore,
    InvalidArgument,
    QuotaExceeded,
    Refused,
    Replicated,
    Since,
    Table,
    Timed,
    command,
    on_activation,
    query,
)
from raftify_ffi._admin.change_summaries import changes_of
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._apply.offline import restore_snapshot
from raftify_ffi._capacity.admission import WorkShare
from raftify_ffi._capacity.plan import MemoryPlan
from raftify_ffi._datastore.commands import batch, draft_rows
from raftify_ffi._datastore.commands.table_draft import TableDraft
from raftify_ffi._datastore.rows.row_type import RowType
from raftify_ffi._datastore.state.log_entries import ENTRY_PREFIX
from raftify_ffi._model.prepare import FULL, WAIT, DiskRoom
from raftify_ffi._new_machine import new_machine
from raftify_ffi._tables.byte_table import ByteTable
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair, digest_of

PARIS = datetime(2027, 3, 27, 12, tzinfo=ZoneInfo("Europe/Paris"))
#: What the application's code has done in this process.
calls: list[str] = []


@pytest.fixture(autouse=True)
def whole_batches(monkeypatch):
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", 3600)
    calls.clear()


@dataclass
class User:
    id: UUID
    joined: datetime
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Limits:
    most: int = 5

    def __post_init__(self):
        calls.append("Limits")


class Taken(Refused):
    pass


class Unprintable(Exception):
    def __str__(self):
        sys.exit(1)


class Desk(Datastore, Timed):
    users: Table[str, User]
    notes: Table[str, str]
    drafts: Table[str, str]
    signups: int = 0
    limits: Limits = Limits()

    @command
    def sign_up(self, name: str, joined: datetime | None = None) -> User:
        if name in self.users:
            raise Taken(f"{name} is taken", code="taken")
        self.users[name] = User(uuid4(), joined or datetime.now(UTC))
        self.signups += 1
        return self.users[name]

    @command
    def tag(self, name: str, tag: str) -> int:
        self.users[name].tags.append(tag)
        return self.count()

    @command
    def note(self, key: str, text: str | None) -> int:
        if text is None:
            del self.notes[key]
        else:
            self.notes[key] = text
        return self.raft.index

    @command
    def fill(self, rows: int, size: int) -> None:
        for number in range(rows):
            self.notes[str(number)] = "x" * size

    @command
    def reorganize(self, how: str) -> None:
        if how == "swap":
            self.notes, self.drafts = self.drafts, self.notes
        elif how == "clear":
            self.notes.clear()
            self.notes["first"] = "again"
        else:
            self.drafts = {"only": how}

    @command
    def limit(self, most: int) -> None:
        self.limits = Limits(most)

    @command
    def fail(self, how: str) -> None:
        self.sign_up("victim")
        self.notes.clear()
        self.alarms.set("never", 1)
        if how == "signal":
            signal.raise_signal(signal.SIGUSR1)
        errors = [KeyError(), MemoryError(), SystemExit(1), OSError(28, "full"), KeyboardInterrupt(), Unprintable()]
        raise {type(error).__name__: error for error in [*errors, QuotaExceeded("mine")]}[how]

    @command
    def remind(self, name: str, seconds: float | None) -> None:
        if seconds is None:
            self.alarms.cancel(name)
        else:
            self.alarms.set(name, seconds)

    def on_alarm(self, name: str) -> None:
        self.notes[name] = uuid4().hex * (100 if name.startswith("long") else 1)
        if name == "bad":
            raise ValueError("no")
        if name == "a":
            self.alarms.cancel("b")

    @query
    def count(self) -> int:
        return len(self.users)


# ---- commands --------------------------------------------------------------------------------------------------------


async def test_every_node_stores_what_the_leader_has_computed():
    pair = Pair(Desk)
    user = pair.call(Desk.sign_up, "ann")
    assert pair.call(Desk.tag, "ann", "new") == 1

    assert pair.state.users["ann"] == User(user.id, user.joined, ["new"])
    assert pair.state.signups == 1
    await pair.assert_equal()


async def test_a_batch_sees_its_own_changes_and_leaves_no_trace():
    pair = Pair(Desk)
    pair.call(Desk.note, "kept", "text")
    before = await digest_of(pair.leader), pair.leader.state_size(), pair.leader.index
    steps = [(Desk.sign_up, "ann"), (Desk.sign_up, "ann"), (Desk.tag, "ann", "x"), (Desk.reorganize, "swap")]

    first, second, *rest = pair.prepare(*(pair.encode(*step) for step in steps))

    assert "ann is taken" in second.text
    assert (await digest_of(pair.leader), pair.leader.state_size(), pair.leader.index) == before
    assert (pair.leader.state.signups, dict(pair.leader.state.notes)) == (0, {"kept": "text"})
    for entry in (first, *rest):
        pair.apply(entry)
    assert (pair.state.users["ann"].tags, dict(pair.state.drafts)) == (["x"], {"kept": "text"})
    await pair.assert_equal()


async def test_tables_can_be_cleared_replaced_and_swapped_within_one_batch():
    pair = Pair(Desk)
    pair.call(Desk.fill, 3, 1)
    steps = [(Desk.reorganize, "new"), (Desk.reorganize, "swap"), (Desk.note, "b", "2"), (Desk.reorganize, "swap")]
    steps += [(Desk.reorganize, "clear"), (Desk.note, "c", "3"), (Desk.note, "first", None)]

    pair.commit(*(pair.encode(*step) for step in steps))

    assert (dict(pair.state.notes), dict(pair.state.drafts)) == ({"c": "3"}, {"only": "new", "b": "2"})
    await pair.assert_equal()


def test_a_command_without_changes_is_logged_without_the_rows_that_it_has_read():
    pair = Pair(Desk)
    pair.call(Desk.note, "a", "same")
    index = pair.call(Desk.note, "a", "same")

    entry = msgpack.decode(pair.log[-1].removeprefix(ENTRY_PREFIX))
    assert entry == ["note", msgpack.encode(index), [], {}, [], None, 1]


def test_the_index_rises_with_each_accepted_command_and_after_a_restore():
    pair = Pair(Desk)
    note = pair.encode(Desk.note, "a", "b")
    indexes = [msgpack.decode(result) for result in pair.commit(note, note) + pair.commit(note)]
    assert indexes == sorted(set(indexes))

    pair.leader.reached(10**15)
    assert pair.call(Desk.note, "a", "b") > 10**15


def test_the_rest_of_a_slow_batch_waits(monkeypatch):
    monkeypatch.setattr(batch, "MAX_BATCH_SECONDS", -1)
    pair = Pair(Desk)
    assert pair.prepare(*[pair.encode(Desk.note, "a", "b")] * 3)[1:] == [WAIT, WAIT]


def test_a_follower_runs_no_code_of_the_application_until_it_is_read():
    pair = Pair(Desk)
    (entry,) = pair.prepare(pair.encode(Desk.limit, 9))
    calls.clear()

    pair.apply(entry)
    assert calls == []
    assert (pair.state.limits.most, Desk.limits, Desk().limits) == (9, Limits(), Limits())

    class Subclass(Desk):
        pass

    assert Pair(Subclass).state.limits == Limits()


def test_a_follower_hashes_no_record_of_a_set():
    @dataclass(frozen=True)
    class Role:
        name: str

        def __hash__(self):
            calls.append("hash")
            return hash(self.name)

    class Roles(Datastore):
        roles: frozenset[Role] = frozenset()

        @command
        def grant(self) -> None:
            self.roles |= {Role("admin")}

    pair = Pair(Roles)
    (entry,) = pair.prepare(pair.encode(Roles.grant))
    calls.clear()

    pair.apply(entry)
    assert calls == []
    assert pair.state.roles == {Role("admin")}


def test_rows_keep_their_named_zones():
    class Calendar(Datastore):
        days: Table[str, datetime]
        last: datetime = PARIS

        def __init__(self):
            self.days["initial"] = PARIS

        @command
        def add(self) -> None:
            self.days["added"] = self.last

    pair = Pair(Calendar)
    pair.call(Calendar.add)
    assert [day.tzinfo for day in (*pair.state.days.values(), pair.state.last)] == [PARIS.tzinfo] * 3


def test_an_entry_is_shown_with_its_command_and_the_tables_that_it_changes():
    pair = Pair(Desk)
    pair.call(Desk.sign_up, "ann")
    assert changes_of(pair.log[-1]) == "sign_up (users: 1 row; signups)"


# ---- rejections ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["KeyError", "MemoryError", "SystemExit", "OSError", "Unprintable", "QuotaExceeded"])
async def test_any_exception_rejects_the_command_and_changes_nothing(kind):
    pair = Pair(Desk)
    pair.call(Desk.note, "kept", "text")

    with pytest.raises(ApplyError) as raised:
        pair.call(Desk.fail, kind)

    assert raised.value.type_name == kind
    assert (len(pair.log), pair.leader.state.signups) == (2, 0)
    await pair.assert_equal()


def test_a_refusal_keeps_its_subclass():
    pair = Pair(Desk)
    pair.call(Desk.sign_up, "ann")
    with pytest.raises(Taken) as raised:
        pair.call(Desk.sign_up, "ann")
    assert raised.value.code == "taken"


@pytest.mark.parametrize(("how", "error"), [("KeyboardInterrupt", KeyboardInterrupt), ("signal", TimeoutError)])
async def test_an_interruption_undoes_the_batch_and_reaches_the_node(how, error):
    def handler(number, frame):
        raise TimeoutError

    pair = Pair(Desk)
    previous = signal.signal(signal.SIGUSR1, handler)
    try:
        with pytest.raises(error):
            pair.prepare(pair.encode(Desk.sign_up, "ann"), pair.encode(Desk.fail, how))
    finally:
        signal.signal(signal.SIGUSR1, previous)
    await pair.assert_equal()


class CatchingDesk(Desk):
    @command
    def rewrite(self, handling: str) -> None:
        try:
            self.fill(100, 100)
            for key in list(self.notes):
                del self.notes[key]
            len(list(self.notes))
        except MemoryError:
            if handling == "raise":
                raise
            raise Refused("too much") from None


@pytest.mark.parametrize("handling", ["raise", "refuse"])
@pytest.mark.parametrize("step", ["_split", "_join"])
async def test_running_out_of_memory_within_a_write_only_rejects_the_command(monkeypatch, step, handling):
    def fail(*arguments):
        raise MemoryError

    pair = Pair(CatchingDesk)
    with monkeypatch.context() as patch:
        patch.setattr(draft_rows, "_MAX_CHANGES", 90)
        patch.setattr(ByteTable, step, fail)
        (rejected,) = pair.prepare(pair.encode(CatchingDesk.rewrite, handling))

    assert isinstance(rejected.cause, MemoryError if handling == "raise" else Refused)
    pair.call(Desk.fill, 1, 1)
    assert dict(pair.leader.state.notes) == {"0": "x"}
    await pair.assert_equal()


def test_a_failed_undo_ends_the_batch(monkeypatch):
    def fail(*arguments):
        raise MemoryError

    pair = Pair(Desk)
    monkeypatch.setattr(TableDraft, "undo", fail)
    _, waiting = pair.prepare(pair.encode(Desk.fail, "KeyError"), pair.encode(Desk.sign_up, "ann"))
    assert waiting is WAIT
    assert (len(pair.leader.state.users), pair.leader.state.signups) == (0, 0)


def test_a_batch_writes_to_no_committed_table():
    pair = Pair(Desk)
    pair.call(Desk.fill, 3, 1)
    rows = pair.leader.state.notes._data
    before = rows.write_count

    steps = [(Desk.fill, 200, 2), (Desk.note, "1", None), (Desk.fail, "KeyError"), (Desk.reorganize, "swap")]
    pair.prepare(*(pair.encode(*step) for step in steps))
    assert (pair.leader.state.notes._data, rows.write_count) == (rows, before)


def test_a_row_is_checked_once_when_its_command_ends(monkeypatch):
    class Careful(Desk):
        @command
        def add(self, corrects: bool) -> list[str]:
            user = self.users["ann"] = User(uuid4(), PARIS, [1])
            user.tags = ["one"] if corrects else user.tags
            return [name for name in self.users if name in self.users and len(self.users) == self.users.count("a")]

    pair = Pair(Careful)
    with pytest.raises(
        ApplyError, match=r"Careful\.add was undone, because it left an invalid row in Careful.users\['ann'\]"
    ):
        pair.call(Careful.add, False)

    encode = RowType.encode
    monkeypatch.setattr(RowType, "encode", lambda *arguments: calls.append("encode") or encode(*arguments))
    calls.clear()
    assert pair.call(Careful.add, True) == ["ann"]
    assert (calls.count("encode"), pair.state.users["ann"].tags) == (1, ["one"])


def test_a_command_s_other_threads_read_the_rows_that_it_has_assigned():
    class Threaded(Desk):
        @command
        def delegate(self) -> list[list[str]]:
            self.users["ann"] = User(uuid4(), PARIS, ["again"])
            self.users["bob"] = User(uuid4(), PARIS, ["new"])
            reads = [lambda: self.users["ann"], lambda: [*self.users.values()][1], lambda: copy.copy(self.users)["bob"]]
            with ThreadPoolExecutor(1) as pool:
                return [pool.submit(read).result().tags for read in reads]

    pair = Pair(Threaded)
    pair.call(Threaded.sign_up, "ann")
    assert pair.call(Threaded.delegate) == [["again"], ["new"], ["new"]]


def test_the_size_of_a_table_includes_the_rows_that_the_command_has_assigned():
    class Measuring(Desk):
        @command
        def measure(self) -> int:
            self.sign_up("ann")
            return self.users.size

    pair = Pair(Measuring)
    assert pair.call(Measuring.measure) == pair.state.users.size > 0


def test_a_call_that_no_leader_has_run_is_rejected():
    pair = Pair(Desk)
    with pytest.raises(Refused) as raised:
        pair.apply(pair.encode(Desk.sign_up, "ann"))
    assert (raised.value.code, len(pair.leader.state.users)) == ("raftify.not_prepared", 0)


@pytest.mark.parametrize("call", [b"", b"\x94", b"junk", ENTRY_PREFIX + msgpack.encode(["x", b"", [], {}, []])])
def test_a_proposal_that_is_no_call_is_rejected(call):
    (verdict,) = Pair(Desk).prepare(call)
    assert "raftify.wrong_call" in verdict.to_text()


def test_a_call_that_never_runs_leaves_the_earlier_commands_of_its_batch_alone():
    pair = Pair(Desk)
    pair.commit(pair.encode(Desk.sign_up, "ann"), b"junk", pair.encode(Desk.sign_up, "bob"))
    assert pair.state.signups == 2


@pytest.mark.parametrize(
    "entry", [["x", b"", [["unknown", False, {}]], {}, [], None, 1], ["x", b"", [], {}, [], None, 1, 1], 7]
)
def test_an_entry_that_cannot_be_applied_stops_the_node(entry):
    with pytest.raises(Exception, match="cannot apply the changes") as raised:
        Pair(Desk).apply(ENTRY_PREFIX + msgpack.encode(entry))
    assert is_node_fault(raised.value)


async def test_changes_that_exceed_one_entry_are_rejected():
    pair = Pair(Desk)
    pair.call(Desk.fill, 100, 1000)
    pair.leader.node_host.max_proposal_size = 10_000

    for step in [(Desk.fill, 20, 999), (Desk.reorganize, "swap")]:
        with pytest.raises(Refused, match=r"exceed max_proposal_size.*page through") as raised:
            pair.call(*step)
        assert raised.value.code == "raftify.too_large"
    await pair.assert_equal()


class Line(BaseModel):
    count: int


class Shop(Datastore):
    orders: Table[int, list[Line]]

    @command
    def fill(self, first: int) -> None:
        for key in range(first, first + 20):
            self.orders[key] = [Line(count=1) for _ in range(20)]

    @command
    def total(self, stop: int) -> int:
        try:
            return sum(len(lines) for _, lines in self.orders.scan(stop=stop))
        except Refused:
            return -1


def test_decoded_rows_are_limited_by_the_memory_of_the_leader(monkeypatch):
    pair = Pair(Shop)
    for first in range(0, 200, 20):
        pair.call(Shop.fill, first)
    monkeypatch.setattr(MemoryPlan, "work", 1 << 20)
    pair.leader.work = WorkShare(pair.leader.work.plan)

    assert pair.state.orders.size < 1 << 17
    assert pair.call(Shop.total, 20) == 400
    with pytest.raises(Refused, match=r"Shop\.total was undone.*leader's memory; page through"):
        pair.call(Shop.total, 200)


def test_assigned_rows_are_limited_before_they_are_encoded(monkeypatch):
    class Endless(Shop):
        @command
        def fill_forever(self) -> None:
            for key in count():
                self.orders[key] = [Line(count=1) for _ in range(20)]

    pair = Pair(Endless)
    monkeypatch.setattr(MemoryPlan, "work", 1 << 20)
    pair.leader.work = WorkShare(pair.leader.work.plan)
    with pytest.raises(Refused, match="leader's memory; page through"):
        pair.call(Endless.fill_forever)


def test_one_large_assigned_row_does_not_count_for_its_neighbours(monkeypatch):
    class Uneven(Desk):
        @command
        def add(self, large_key: int) -> None:
            for key in range(20):
                self.users[str(key)] = User(uuid4(), PARIS, ["x" * 100_000 * (key == large_key)])

    pair = Pair(Uneven)
    monkeypatch.setattr(MemoryPlan, "work", 2 << 20)
    pair.leader.work = WorkShare(pair.leader.work.plan)
    for large_key in range(20):
        pair.call(Uneven.add, large_key)
    assert len(pair.state.users) == 20


class Counters(Datastore):
    counts: Table[int, int]

    @command
    def set(self, first: int, stop: int, value: int | None) -> None:
        for key in range(first, stop):
            if value is None:
                del self.counts[key]
            else:
                self.counts[key] = value


@pytest.mark.parametrize("value", [2, None])
def test_rewritten_and_deleted_rows_count_for_the_memory_of_the_leader(monkeypatch, value):
    pair = Pair(Counters)
    pair.call(Counters.set, 0, 2000, 1)
    monkeypatch.setattr(MemoryPlan, "work", 1 << 18)
    pair.leader.work = WorkShare(pair.leader.work.plan)

    with pytest.raises(Refused, match="leader's memory; page through the table"):
        pair.call(Counters.set, 0, 2000, value)
    assert pair.leader.state.counts == dict.fromkeys(range(2000), 1)
    pair.call(Counters.set, 0, 500, value)
    assert pair.state.counts.get(499) == value


# ---- the quota -------------------------------------------------------------------------------------------------------


def test_a_full_state_accepts_whatever_does_not_grow():
    pair = Pair(Desk)
    pair.commit(*(pair.encode(*step) for step in [(Desk.note, "a", "long"), (Desk.remind, "set", 5)]))
    growing = [(Desk.note, "new", ""), (Desk.note, "a", "longer"), (Desk.remind, "new", 1), (Desk.limit, 1 << 40)]
    others = [(Desk.note, "a", "same"), (Desk.remind, "set", 9), (Desk.remind, "set", None), (Desk.note, "a", None)]

    verdicts = pair.prepare(*(pair.encode(*step) for step in growing + others), is_full=True)

    assert verdicts[:4] == [FULL] * 4
    assert [type(verdict) for verdict in verdicts[4:]] == [bytes] * 4


async def test_the_growth_of_a_whole_batch_counts():
    pair = Pair(Desk)
    quota = pair.leader.state_size() + 25_000
    pair.leader.size.set_limit(quota, True)

    verdicts = pair.commit(*(pair.encode(Desk.note, key, "x" * 10_000) for key in "abc"))

    assert [type(verdict) for verdict in verdicts] == [bytes, bytes, QuotaExceeded]
    assert quota - 5000 < pair.leader.state_size() <= quota
    await pair.assert_equal()


# ---- writes outside of commands --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "write"),
    [
        ("signups", lambda desk: setattr(desk, "signups", 1)),
        ("signups", lambda desk: delattr(desk, "signups")),
        ("notes", lambda desk: setattr(desk, "notes", {})),
        ("notes", lambda desk: desk.notes.update(b="new")),
        ("notes", lambda desk: desk.notes.pop("a")),
        ("notes", lambda desk: desk.notes.clear()),
        ("alarms", lambda desk: desk.alarms.set("a", 1)),
        ("alarms", lambda desk: desk.alarms.cancel("a")),
        ("note", lambda desk: desk.note("b", "new")),
        ("notes", lambda desk: desk.on_alarm("x")),
    ],
)
async def test_only_a_command_can_write(name, write):
    pair = Pair(Desk)
    pair.call(Desk.note, "a", "text")

    with pytest.raises(InvalidArgument, match=rf"Desk\.{name}\b"):
        write(pair.state)
    await pair.assert_equal()


def test_a_table_that_was_replaced_earlier_in_the_batch_is_guarded_too():
    class Threaded(Desk):
        @command
        def delegate(self) -> None:
            with ThreadPoolExecutor(1) as pool:
                pool.submit(self.drafts.update, lost="write").result()

    pair = Pair(Threaded)
    _, verdict = pair.commit(pair.encode(Threaded.reorganize, "new"), pair.encode(Threaded.delegate))
    assert "Threaded.drafts can only be changed by a command" in str(verdict)


def test_a_command_that_changes_a_copy_of_the_state_sets_no_alarm():
    class Planner(Desk):
        @command
        def try_out(self) -> None:
            copy.deepcopy(self).alarms.set("imagined", 1)

    pair = Pair(Planner)
    pair.call(Planner.try_out)
    assert pair.state.alarms.fresh == pair.leader.state.alarms.fresh == {}


def test_a_cached_property_does_not_outlast_a_change():
    class Cached(Desk):
        @functools.cached_property
        def total(self):
            return len(self.notes)

        @command
        def add_and_count(self) -> int:
            self.notes["b"] = "new"
            return self.total

    pair = Pair(Cached)
    assert pair.state.total == 0
    pair.call(Cached.note, "a", "text")
    assert pair.state.total == pair.leader.state.total == 1

    with pytest.raises(ApplyError, match="sets total, which is not declared"):
        pair.call(Cached.add_and_count)


def test_a_copy_of_a_table_is_independent():
    pair = Pair(Desk)
    notes = copy.copy(pair.state.notes)
    notes["a"] = "mine"
    assert (type(notes), len(pair.state.notes)) == (Table, 0)


def test_an_object_without_a_node_works_like_an_atomic_one():
    desk = Desk()
    desk.notes["a"] = "direct"
    desk.sign_up("ann")
    desk.tag("ann", "new")
    with pytest.raises(KeyError):
        desk.fail("KeyError")

    assert (desk.signups, desk.users["ann"].tags, dict(desk.notes)) == (1, ["new"], {"a": "direct"})


# ---- alarms ----------------------------------------------------------------------------------------------------------


def pair_with_due_alarms(*names):
    pair = Pair(Desk)
    for name in names:
        pair.call(Desk.remind, name, 1)
    pair.commit(pair.time_report(0))
    pair.commit(pair.time_report(1))
    return pair


async def test_an_alarm_fires_once_and_never_early():
    pair = Pair(Desk)
    pair.call(Desk.remind, "x", 10)
    for seconds in (0, 9, 9.5):
        pair.fire_alarms(seconds)
    assert "x" not in pair.state.notes

    await pair.restart(Desk)
    pair.commit(pair.time_report(10))
    pair.commit(*pair.start_turn() * 2)

    assert list(map(changes_of, pair.log[-2:])) == ["on_alarm (notes: 1 row; alarms)", "skip_alarm (alarms)"]
    assert pair.state.alarms.next() is None
    await pair.assert_equal()


def test_an_alarm_that_has_changed_earlier_in_the_batch_does_not_fire():
    pair = pair_with_due_alarms("a", "b", "cancelled", "moved")
    calls = pair.start_turn()
    pair.commit(pair.encode(Desk.remind, "cancelled", None), pair.encode(Desk.remind, "moved", 60), *calls)
    assert (list(pair.state.notes), list(pair.state.alarms.fresh)) == (["a"], ["moved"])


async def test_a_failing_handler_is_undone_and_retried():
    pair = pair_with_due_alarms("bad", "good")

    assert pair.fire_alarms(1) == {"bad": "ValueError: no"}
    assert (list(pair.state.notes), list(pair.state.alarms.fresh)) == (["good"], ["bad"])
    await pair.assert_equal()


def test_a_handler_whose_entry_is_too_large_is_retried():
    pair = pair_with_due_alarms("long", "short")
    pair.leader.node_host.max_proposal_size = 2000

    assert "max_proposal_size" in pair.fire_alarms(1)["long"]
    assert list(pair.state.notes) == ["short"]


def test_a_short_disk_admits_only_the_handlers_that_shrink_the_state():
    pair = pair_with_due_alarms("long", "x")
    pair.call(Desk.note, "x", "old" * 100)
    for verdict in pair.prepare(*pair.start_turn(), disk=DiskRoom(0, 1 << 20, "the disk is short")):
        pair.apply(verdict)

    assert (list(pair.state.notes), list(pair.state.alarms.fresh)) == (["x"], ["long"])
    assert pair.leader.binding.own_turn.errors == {"long": "the write was rejected, because the disk is short"}


async def test_a_command_that_passes_time_itself_is_undone():
    class Hurried(Desk):
        @command
        def hurry(self) -> None:
            self.notes["a"], self.signups = "uncommitted", 1
            self.pass_time(1, 60.0, 0)

    pair = Pair(Hurried)
    with pytest.raises(ApplyError, match=r"Hurried\.hurry was undone, because it calls pass_time"):
        pair.call(Hurried.hurry)

    assert (dict(pair.leader.state.notes), pair.leader.state.signups) == ({}, 0)
    await pair.assert_equal()


def test_timed_can_come_first_and_needs_no_constructor():
    class Reminders(Timed, Datastore):
        count: int

        def __init__(self):
            self.count = 1
            self.alarms.set("start", 5)

    pair = Pair(Reminders)
    assert (pair.state.count, list(pair.state.alarms.fresh)) == (1, ["start"])
    assert pair.leader.facts.timed == {1: []}  # it has no handler


# ---- snapshots and digests -------------------------------------------------------------------------------------------


async def test_a_snapshot_is_unchanged_by_later_commands_and_restores_from_any_chunks():
    pair = pair_with_due_alarms("due")
    pair.commit(*(pair.encode(*step) for step in [(Desk.fill, 600, 3), (Desk.sign_up, "ann"), (Desk.remind, "new", 5)]))
    expected = await digest_of(pair.leader), pair.leader.state_size()
    chunks = await pair.leader.snapshot()
    pair.call(Desk.reorganize, "clear")
    data = b"".join([chunk async for chunk in chunks])

    restored = new_machine(Desk())
    await restore_snapshot(restored, (data[at : at + 7] for at in range(0, len(data), 7)))
    assert (await digest_of(restored), restored.state_size()) == expected


async def test_an_incomplete_snapshot_is_rejected():
    data = await snapshot_of(Pair(Desk).leader)
    for damaged in (data[:-6], data[:-1], data + data):
        with pytest.raises(ValueError, match="state of the datastore"):
            new_machine(Desk()).restore(damaged)


@pytest.mark.parametrize("step", [(Desk.note, "a", "b"), (Desk.limit, 1), (Desk.remind, "a", 1)])
async def test_a_digest_covers_rows_fields_and_alarms(step):
    pair = Pair(Desk)
    before = await digest_of(pair.leader)
    pair.call(*step)
    assert await digest_of(pair.leader) != before


# ---- Any -------------------------------------------------------------------------------------------------------------


@dataclass
class Event:
    payload: Any
    headers: dict = field(default_factory=dict)


class Message(BaseModel):
    payload: Any = None
    headers: dict[str, Any] = {}
    parts: list = []


class Inbox(Datastore):
    events: Table[int, Event]
    messages: Table[int, Message]
    anything: Table[int, dict]

    @command
    def put(self, event: Event, message: Message, extra: Any) -> list:
        self.events[0], self.messages[0], self.anything[0] = event, message, {"extra": extra}
        return [extra]

    @command
    def spoil(self, table: str) -> Event:
        if table == "anything":
            self.anything[0]["extra"] = b"bytes"
        elif table:
            getattr(self, table)[0].payload = b"bytes"
        return Event(None if table else b"bytes")


def test_any_means_json():
    pair = Pair(Inbox)
    event, message = Event({"a": [1, None]}, {"b": 1.5}), Message(payload="text", parts=[{}])

    assert pair.call(Inbox.put, event, message, [True]) == [[True]]
    assert (pair.state.events[0], pair.state.messages[0], pair.state.anything[0]) == (event, message, {"extra": [True]})

    for table in ("events", "messages", "anything", ""):
        with pytest.raises(ApplyError, match=r"was undone.*Json cannot hold bytes"):
            pair.call(Inbox.spoil, table)
    for arguments in [(Event(b""), message, 1), (event, Message(payload=b""), 1), (event, message, b"")]:
        with pytest.raises(InvalidArgument, match="Json cannot hold bytes"):
            pair.call(Inbox.put, *arguments)


@pytest.mark.parametrize("clone", [copy.deepcopy, lambda state: pickle.loads(pickle.dumps(state))])
def test_a_datastore_can_be_copied_and_pickled(clone):
    inbox = Inbox()
    inbox.put(Event([1]), Message(), None)
    assert clone(inbox).events[0] == Event([1])

    pair = Pair(Desk)
    pair.call(Desk.limit, 9)
    assert clone(pair.state).limits == Limits(9)


def test_other_classes_still_reject_any_in_the_same_record():
    with pytest.raises(TypeError, match="Any is not supported"):

        class Log(Replicated, atomic=True):
            events: Table[int, Event]


# ---- definitions -----------------------------------------------------------------------------------------------------


class Counter(Replicated):
    count: int = 0


@pytest.mark.parametrize(
    ("body", "keywords", "message"),
    [
        ({"__annotations__": {"part": Counter}}, {}, "is a part, which a datastore cannot have"),
        ({"__annotations__": {"items": list[int]}}, {}, "the fields of a datastore must be tables or immutable"),
        ({"fill": on_activation(2)(lambda self: None)}, {"version": 2}, "which a datastore cannot have"),
        ({"__annotations__": {"new": Annotated[int, Since(2)]}, "new": 0}, {}, "needs no markers"),
        ({}, {"version": 3, "before": Counter, "name": "Counter"}, "write version=2"),
    ],
)
def test_an_invalid_definition_says_what_to_write(body, keywords, message):
    with pytest.raises(TypeError, match=message):
        type("Bad", (Datastore,), body, **keywords)


def test_a_datastore_is_neither_a_part_nor_the_past_of_a_deterministic_class():
    with pytest.raises(TypeError, match="Shop is a datastore, so it cannot be a part"):
        type("Bad", (Replicated,), {"__annotations__": {"shop": Shop}})
    with pytest.raises(TypeError, match="cannot become a deterministic class"):
        type("Shop", (Replicated,), {}, version=2, before=Shop)
