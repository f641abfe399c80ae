"""Declaring an `Outbox`, putting jobs, and what the leader checks."""

import copy
from dataclasses import dataclass
from datetime import UTC, datetime, time
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, HttpUrl, PositiveInt

from raftify_ffi import (
    ApplyError,
    Datastore,
    InvalidArgument,
    Outbox,
    QuotaExceeded,
    Refused,
    Replicated,
    Table,
    WrongDirectory,
    command,
    kit,
    query,
)
from raftify_ffi._admin.change_summaries import changes_of
from raftify_ffi._classes.definition.interface import heartbeat_prefixes
from raftify_ffi._classes.definition.replicated import versions_of
from raftify_ffi._datastore.kit.routing import RENEWAL_PREFIXES
from raftify_ffi._errors import apply_error
from raftify_ffi._model.prepare import FULL, PrepareBatch, Proposal
from raftify_ffi.kit import Counters, Queues, SharedState
from raftify_ffi.kit._prefixes import PrefixQuotas
from raftify_ffi.testing import jobs_of
from raftify_ffi.testing._states import snapshot_of
from support.replicated.datastores import Pair, digest_of
from support.replicated.hosted_kit import ask_kit, kit_call, stored_jobs

DATE = datetime(2040, 1, 1, tzinfo=UTC)


@dataclass
class Mail:
    to: str


class Shop(Datastore):
    orders: Table[int, str]
    mails: Outbox[Mail]
    texts: Outbox[str] = Outbox("app:texts")

    @command
    def run(self, code: str) -> None:
        exec(code)

    @query
    def put_in_query(self) -> None:
        self.mails.put(Mail("ann"))


def test_an_object_without_a_node_shows_the_jobs_of_its_successful_commands():
    shop = Shop()
    shop.run("self.mails.put(Mail('ann'), delay='1m', priority=2, idempotency_key='k'); self.texts.put('hi', at=DATE)")
    shop.run("self.mails.put(Mail('again'), idempotency_key='k')")
    with pytest.raises(ZeroDivisionError):
        shop.run("self.mails.put(Mail('bob')); 1 / 0")

    assert [(job.value, job.delay, job.priority) for job in jobs_of(shop, Shop.mails)] == [(Mail("ann"), 60, 2)]
    assert [(job.value, job.at) for job in jobs_of(shop, shop.texts)] == [("hi", DATE)]
    assert jobs_of(Shop(), Shop.mails) == []
    with pytest.raises(InvalidArgument, match=r"belongs to a node.*queue\('mails'\)"):
        jobs_of(Pair(Shop).state, Shop.mails)


@pytest.mark.parametrize(
    "arguments",
    [
        "'text'",
        "Mail(1)",
        "Mail('a'), attempts=0",
        "Mail('a'), priority=1 << 64",
        "Mail('a'), priority='high'",
        "Mail('a'), priority=True",
        "Mail('a'), delay=-1",
        "Mail('a'), delay=10, ttl=5",
        "Mail('a'), idempotency_key='\\ud800'",
        "Mail('a'), at=datetime(2040, 1, 1)",
    ],
)
def test_an_invalid_job_rejects_its_command(arguments):
    pair = Pair(Shop)
    with pytest.raises(ApplyError, match="InvalidArgument"):
        pair.call(Shop.run, f"self.orders[1] = 'a'; self.mails.put({arguments})")
    assert (len(pair.state.orders), pair.follower.kit.loaded) == (0, None)


@pytest.mark.parametrize("option", ["attempts=0", "attempts=2.5", "priority='high'"])
def test_the_error_names_an_invalid_option(option):
    with pytest.raises(InvalidArgument, match=rf"put\({option}\): .*an integer"):
        Shop().run(f"self.mails.put(Mail('a'), {option})")


@pytest.mark.parametrize(
    "options",
    [
        "priority=-1 << 63",
        "priority=(1 << 63) - 1",
        "delay=1e9",
        "ttl=1e-9",
        "attempts=1_000_000",
        "idempotency_key='k' * 100_000",
        "at=datetime.min.replace(tzinfo=UTC)",
        "at=datetime.max.replace(tzinfo=UTC), ttl=1",
    ],
)
def test_every_node_can_put_whatever_the_leader_accepts(options):
    pair = Pair(Shop)
    pair.call(Shop.run, f"self.mails.put(Mail('a'), {options})")
    assert stored_jobs(pair.follower, "mails") == [{"to": "a"}]
    assert changes_of(pair.log[-1]) == "run (1 job)"


def test_only_a_command_can_put_a_job():
    class Eager(Shop):
        def __init__(self):
            self.mails.put(Mail("ann"))

    shop = Shop()
    for put in (Eager, shop.put_in_query, lambda: shop.mails.put(Mail("ann"))):
        with pytest.raises(InvalidArgument, match=r"mails.put\(\) works only within a command.*queue\('mails'\)"):
            put()
    with pytest.raises(TypeError, match=r"the query Shop.put_in_query changed Shop.mails"):
        shop.run("self.put_in_query()")
    with pytest.raises(AttributeError, match=r"mails is an Outbox.*self.mails.put"):
        shop.run("self.mails = None")


def test_a_wrong_declaration_is_explained():
    with pytest.raises(TypeError, match="only a Datastore"):

        class Deterministic(Replicated):
            mails: Outbox[Mail]

    with pytest.raises(TypeError, match="has no default"):

        class WithDefault(Datastore):
            mails: Outbox[Mail] = "mails"

    with pytest.raises(TypeError, match=r"Unsupported.mails: .* not supported"):

        class Unsupported(Datastore):
            mails: Outbox[complex]

    with pytest.raises(TypeError, match=r"already serves .* declare an Outbox"):

        class WithQueues(Datastore):
            mails: kit.Queues

    with pytest.raises(TypeError, match="without an annotation"):

        class Unannotated(Datastore):
            mails = Outbox("mails")


def test_a_dataclass_a_subclass_and_a_copy_have_the_outbox():
    @dataclass
    class Small(Datastore):
        count: int = 0
        texts: Outbox[str] = Outbox("small")  # noqa: RUF009

        @command
        def put(self) -> None:
            self.texts.put("hi")

    class Derived(Small):
        pass

    for store in (Small(), Derived(), copy.deepcopy(Small())):
        store.put()
        assert [job.value for job in jobs_of(store, store.texts)] == ["hi"]


def test_jobs_and_the_kits_calls_wait_for_their_library_format():
    pair = Pair(Shop)
    calls = [pair.encode(Shop.run, "self.mails.put(Mail('a'))"), kit_call("counters", Counters.add, "a", 1)]
    batch = PrepareBatch([Proposal(call, None) for call in calls], 100.0, 1, 9, False, 0, lambda: None)
    job, call = (apply_error(verdict.to_text(), committed=False) for verdict in pair.leader.prepare(batch))
    assert (job.retryable, call.code) == (True, "raftify.older_release")
    assert "library format 10" in job.text


async def test_the_kit_is_in_no_snapshot_or_digest_until_the_log_uses_it():
    pair = Pair(Shop)
    pair.call(Shop.run, "self.orders[1] = 'a'")
    snapshot, digest, size = (
        await snapshot_of(pair.follower),
        await digest_of(pair.follower),
        pair.follower.state_size(),
    )
    assert (pair.leader.kit.loaded, pair.follower.kit.loaded) == (None, None)

    assert ask_kit(pair.follower, "counters", Counters.value, "a") == 0
    await pair.assert_equal()

    pair.commit(kit_call("counters", Counters.add, "a", 1))
    assert len(await snapshot_of(pair.follower)) > len(snapshot)
    assert pair.follower.state_size() > size
    used_digest = await digest_of(pair.follower)
    pair.follower.kit.used.state.counters.numbers["a"] = 2
    assert len({tuple(digest), tuple(used_digest), tuple(await digest_of(pair.follower))}) == 3


def test_rows_jobs_and_the_kits_calls_share_one_quota():
    pair = Pair(Shop)
    pair.commit(kit_call("counters", Counters.add, "a", 1))
    pair.leader.size.set_limit(pair.leader.state_size() + 250_000, True)
    row, job = (pair.encode(Shop.run, code) for code in ("self.orders[1] = 'x' * 10**5", "self.texts.put('x' * 10**5)"))
    put = kit_call("queues", Queues.put, "other", b"x" * 100_000)

    for calls in ((row, put, job), (put, job, row), (job, row, put)):
        assert [isinstance(verdict, bytes) for verdict in pair.prepare(*calls)] == [True, True, False]
    assert pair.prepare(job, is_full=True) == [FULL]

    pair.commit(job, put)
    with pytest.raises(QuotaExceeded, match="the state already has"):
        pair.call(Shop.run, "self.orders[1] = 'x' * 10**5")


def test_a_prefix_quota_counts_all_jobs_of_a_batch():
    pair = Pair(Shop)
    pair.commit(kit_call("_quotas", PrefixQuotas.set_prefix_quota, "app", 2500))
    job = pair.encode(Shop.run, "self.orders[self.raft.index] = 'a'; self.texts.put('x' * 1000)")
    *accepted, rejected = pair.commit(job, job, job)
    assert all(isinstance(verdict, bytes) for verdict in accepted)
    assert "--prefix app" in str(rejected)
    pair.call(Shop.run, "self.mails.put(Mail('x' * 5000))")


def test_a_job_can_have_the_types_of_a_row():
    @dataclass
    class Upload:
        file: Path
        source: HttpUrl

    class Files(Datastore):
        uploads: Outbox[Upload]

        @command
        def add(self, upload: Upload) -> None:
            self.uploads.put(upload)

    files = Files()
    files.add(upload := Upload(Path("a.txt"), HttpUrl("https://example.com/a")))
    assert [job.value for job in jobs_of(files, Files.uploads)] == [upload]


def sender_of(job_type):
    class Sender(Datastore):
        jobs: Outbox[job_type]

        @command
        def send(self, job: job_type) -> None:
            self.jobs.put(job)

    return Sender


@pytest.mark.parametrize(
    "record", [dataclass, lambda cls: type(cls.__name__, (BaseModel,), {"__annotations__": cls.__annotations__})]
)
def test_a_job_keeps_its_time_zones(record):
    @record
    class Meeting:
        starts: list[datetime]
        daily: time
        rooms: dict[datetime, str]

    paris = ZoneInfo("Europe/Paris")
    repeated, summer = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=paris), datetime(2027, 7, 1, tzinfo=paris)
    meeting = Meeting(starts=[repeated, DATE, datetime(2027, 1, 1)], daily=time(9, tzinfo=paris), rooms={DATE: "a"})

    sender = sender_of(Meeting)()
    sender.send(meeting)
    assert [repr(job.value) for job in jobs_of(sender, sender.jobs)] == [repr(meeting)]

    meeting.rooms[summer] = "b"
    with pytest.raises(InvalidArgument, match="key of a dict would lose its zone"):
        sender.send(meeting)


def test_a_reader_without_the_type_gets_the_offset_of_a_zoned_time():
    pair = Pair(sender := sender_of(datetime))
    pair.call(sender.send, datetime(2027, 7, 1, tzinfo=ZoneInfo("Europe/Paris")))
    assert stored_jobs(pair.follower, "jobs") == ["2027-07-01T00:00:00+02:00"]


def test_the_constraints_of_a_job_hold_in_any_record():
    @dataclass
    class Refund:
        cents: PositiveInt

    class Till(Datastore):
        refunds: Outbox[Refund]

        @command
        def refund(self, cents: int) -> None:
            self.refunds.put(Refund(cents))

    with pytest.raises(InvalidArgument, match=r"cents.*greater than 0"):
        Till().refund(-5)


async def test_the_type_of_the_jobs_follows_the_rules_of_a_table():
    def release(outboxes, **keywords):
        return type("Shop", (Datastore,), {"__annotations__": outboxes, "run": command(Shop.run.function)}, **keywords)

    @dataclass
    class Longer(Mail):
        subject: str = ""

    pair = Pair(release({}))
    for outboxes in ({"mails": Outbox[Mail]}, {"mails": Outbox[Longer]}, {"mails": Outbox[Mail]}, {}):
        await pair.restart(cls := release(outboxes))
        pair.call(cls.run, "pass")

    first = release({"mails": Outbox[Mail]})
    with pytest.raises(WrongDirectory, match=r"Shop.mails\[…\] was .* but is now str") as refusal:
        await Pair(first).restart(release({"mails": Outbox[str]}))
    assert "def upgrade(self, old: test_outbox_v1.Shop)" in str(refusal.value)
    with pytest.raises(WrongDirectory, match="adds letters and lacks mails"):
        await Pair(first).restart(release({"letters": Outbox[Mail]}))
    await Pair(first).restart(release({"letters": Outbox[Mail]}, retired=["mails"]))


def test_a_running_node_rejects_only_the_jobs_of_an_outbox_in_conflict():
    class Plain(Datastore, name="Shop"):
        run = command(Shop.run.function)

    class Texts(Plain, name="Shop"):
        mails: Outbox[str]

    class Numbers(Plain, name="Shop"):
        mails: Outbox[int]

    pair = Pair(Plain, Numbers)
    pair.leader = Pair(Texts, Texts).leader.blank_copy()
    pair.leader.restore(pair.log[0])
    pair.call(Texts.run, "self.mails.put('a')")

    pair.leader, pair.follower = pair.follower, pair.leader
    with pytest.raises(Refused, match=r"mails\[…\] was str"):
        pair.call(Numbers.run, "self.mails.put(1)")
    pair.call(Numbers.run, "pass")


def test_the_engine_knows_the_kits_heartbeats_before_it_is_loaded():
    assert heartbeat_prefixes(versions_of(SharedState)) == RENEWAL_PREFIXES == Pair(Shop).leader.facts.renewal_prefixes
