"""Batches, groups of queues, TTLs, listings and typed jobs, on a real node (docs/kit/queues.md)."""

import asyncio
import gc
from dataclasses import dataclass
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from raftify_ffi import InvalidArgument, Refused, kit
from raftify_ffi.kit import Queues, SharedState
from raftify_ffi.kit._queues.messages import New, Taker
from support.polling import TIMEOUT, until


@dataclass
class Letter:
    to: str
    copies: int = 1


@pytest.fixture
async def cluster(raft_cluster):
    return await raft_cluster(SharedState, nodes=1)


@pytest.fixture
async def shared(cluster):
    async with kit.connect(f"raftify://{cluster.addrs[1]}/shop") as shared:
        await shared.within(TIMEOUT).counter("ready").add()
        yield shared.within(TIMEOUT)


async def test_a_worker_takes_typed_batches_from_several_queues(cluster, shared):
    group, urgent, bulk = (
        shared.queues(["urgent", "bulk"], Letter),
        shared.queue("urgent"),
        shared.queue("bulk", Letter),
    )
    with pytest.raises(kit.QueueEmpty, match="queues urgent, bulk"):
        await group.take(timeout=0)
    waiting = asyncio.ensure_future(group.take())
    await until(lambda: cluster.read(lambda state: len(state.queues.idle.items) == 2))
    await bulk.put(Letter("ann"))
    async with await waiting as job:
        assert (job.queue, job.value) == ("bulk", Letter("ann"))
    await asyncio.gather(*(bulk.put(Letter("bob", copies)) for copies in range(300)))
    await urgent.put({"to": 5}, attempts=1)
    first = await cluster.read(lambda state: state.raft.index)
    wrong, *jobs = await group.take_many(1000, lease="1h")
    assert await bulk.remove(jobs[0].number)
    assert await group.renew_many(jobs, "2h") == await group.done_many(jobs) == [False] + [True] * 299
    assert await cluster.read(lambda state: state.raft.index) - first < 30
    with pytest.raises(kit.WrongType, match="of the queue urgent: the stored value is not a valid Letter"):
        async with wrong:
            print(wrong.value)
    (dead,) = await shared.queue("urgent", Letter).dead_letters()
    assert dead.value == {"to": 5} and dead.reason.startswith("WrongType")
    with pytest.raises(InvalidArgument, match="not a valid Letter"):
        await bulk.put("ann")


@pytest.mark.usefixtures("late_grants")
async def test_auto_renew_keeps_a_job_until_it_is_dropped(cluster, shared):
    mail = shared.queue("mail")
    await mail.put("a")
    job = await mail.take(lease=2, auto_renew=True)
    taken_at = job._renewal.attempted
    await until(lambda: job._renewal.attempted > taken_at)
    job = None
    gc.collect()
    assert (await mail.take()).attempt == 2


async def test_jobs_expire_and_everything_is_listed_by_page(cluster, shared):
    mail, queues = shared.queue("mail"), cluster.at("queues")
    await queues.call(Queues.put, "other application", b"")
    await queues.call(Queues.put_all, "shop:mail", [New(b"\x01", attempts=1)] * 1100)
    for worker in ("ann", "bob"):
        await queues.call(Queues.take_from_queues, ["shop:mail"], Taker(worker, 0.001), 550)
    await until(lambda: cluster.read(lambda state: state.queues.counts("shop:mail").dead == 1100))
    page = await mail.dead_letters()
    assert [len(page), len(await mail.dead_letters(after=page[-1].number))] == [1000, 100]
    assert len(await mail.jobs("dead", limit=None)) == await mail.purge("dead") == 1100

    brief, running, later = [
        await mail.put("a", ttl="10ms", priority=-1),
        await mail.put("b"),
        await mail.put("c", delay="1h"),
    ]
    await until(lambda: cluster.read(lambda state: not state.queues.job_numbered("shop:mail", brief)))
    job = await mail.take()
    assert await mail.jobs("taken") == [await mail.job(running)] == [(running, "b", "taken", 0, 1, 5, "")]
    assert [one.number for one in await mail.jobs("delayed")] == [later] and await mail.jobs() == []
    assert await mail.purge() == 1 and await job.done() and await shared.queue("unused").purge() == 0

    for name in "abc":
        assert await shared.timers.cron(name, "30 9 * * mon-fri", queue=name, tz="Asia/Tokyo", overlap=False)
    assert not await shared.timers.cron("a", "30 9 * * 1-5", queue="a", tz=ZoneInfo("Asia/Tokyo"), overlap=False)
    (timer,) = await shared.timers.page(after="a", limit=1)
    assert timer[:4] == ("b", "b", "cron 30 9 * * 1-5", "Asia/Tokyo") and f"{timer.next:%H:%M}" == "00:30"
    assert await shared.timers.get("b") == timer._replace(value="b") and list(await shared.timers.all()) == [
        "a",
        "b",
        "c",
    ]
    assert [one.name for one in await shared.list_queues(after="a")] == ["b", "c", "mail"]
    assert [one.name for one in (*await shared.list_queues("m"), *await shared.timers.page("c"))] == ["mail", "c"]


async def test_threads_have_the_same_calls(cluster):
    def program():
        with kit.connect_blocking(*cluster.addrs.values()) as connected:
            shared = connected.within(TIMEOUT)
            mail, group = shared.queue("mail", Letter), shared.queues(iter(["post", "mail"]), Letter, round_robin=True)
            numbers = [mail.put(Letter(name), ttl="1h") for name in ("ann", "bob", "eve")]
            jobs = group.take_many(2)
            assert [(job.queue, job.value.to) for job in jobs] == [("mail", "ann"), ("mail", "bob")]
            assert group.renew_many(jobs) == group.done_many(jobs) == [True, True]
            assert mail.jobs() == [mail.job(numbers[2])] and shared.list_queues()[0].waiting == mail.purge() == 1
            assert shared.timers.every("sync", "1h", queue="mail", overlap=False)
            (listed,), timer = shared.timers.page(), shared.timers.get("sync")
            assert listed.estimated_next and timer.estimated_next  # estimates can differ between calls
            assert listed == timer._replace(value=None, estimated_next=listed.estimated_next)

    await asyncio.to_thread(program)


async def test_wrong_arguments_are_rejected_with_their_name(shared):
    mail = shared.queue("mail")
    for call, text in (
        (lambda: mail.put(1, delay=5, ttl=5), "expire before it is ready"),
        (lambda: mail.put(1, ttl=0), "ttl=0"),
        (lambda: mail.take_many(0), "from 1 to 1,000"),
        (lambda: mail.take_many(1001), "from 1 to 1,000"),
        (lambda: mail.renew_many([1]), "list of Job"),
        (lambda: mail.jobs("running"), "'taken' .for running jobs"),
        (lambda: mail.jobs(limit=0), "limit=0"),
        (lambda: mail.jobs(after="5"), "after='5'"),
        (lambda: mail.purge("all"), "the state must be"),
        (lambda: shared.queues("mail"), "list of str"),
        (lambda: shared.queues([]), "1 to 1,000 names"),
        (lambda: shared.list_queues(after=5), "after: expected a string"),
        (lambda: shared.timers.cron("t", "@daily", queue="mail", tz=datetime.now()), "tz="),
        (lambda: shared.timers.every("t", 1, queue="mail", overlap="no"), "overlap"),
    ):
        with pytest.raises(InvalidArgument, match=text):
            await call()
    with pytest.raises(Refused, match="no queue named"):
        await mail.jobs()


async def test_a_handler_that_is_not_a_function_uses_up_no_attempts(cluster, shared):
    def program():
        with kit.connect_blocking(f"raftify://{cluster.addrs[1]}/shop") as blocking:
            blocking.queue("mail").work(None)

    await shared.queue("mail").put("ann")
    for work in (shared.queue("mail").work(None), asyncio.to_thread(program)):
        with pytest.raises(InvalidArgument, match="must be a function, not None"):
            await work
    assert [job.attempts for job in await shared.queue("mail").jobs()] == [0]


async def test_a_put_is_applied_once_for_its_idempotency_key(shared):
    mail = shared.queue("mail")
    numbers = await asyncio.gather(*(mail.put("a letter", idempotency_key=key) for key in ("a", "b", "a", None)))
    assert numbers[0] == numbers[2] and len(set(numbers)) == (await mail.counts()).waiting == 3
    with pytest.raises(InvalidArgument, match="must not be empty"):
        await mail.put("a letter", idempotency_key="")
