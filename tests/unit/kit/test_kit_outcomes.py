"""The kit tells its callers accurately what has happened, for every argument that it accepts."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta

import pytest

from raftify_ffi import InvalidArgument, RaftServiceClient, Refused, Timed, kit
from raftify_ffi._calls.calls import Path, beginning_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._formats import INTERNAL_PREFIX
from raftify_ffi.kit import Queues
from support.kit.outcomes import cluster as cluster
from support.kit.outcomes import shared as shared
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until


@pytest.mark.usefixtures("awaited_releases")
async def test_a_taken_lock_and_an_empty_queue_have_their_own_exceptions(cluster, shared):
    async with kit.on(cluster[1].raft).lock("report"):
        for wait, kind, name in (
            (lambda timeout: shared.lock("report", timeout=timeout).__aenter__(), kit.NotAcquired, "lock/report"),
            (lambda timeout: shared.queue("mail").take(timeout=timeout), kit.QueueEmpty, "queue mail"),
        ):
            with pytest.raises(kind, match=name):
                await wait(0)
            await times_out(wait, kind, name)
    reason = r"barrier/start did not open within [\d.]+ s"
    await times_out(lambda timeout: shared.barrier("start", 2).wait(timeout=timeout), kit.NotAcquired, reason)
    assert await shared.locks() == []


@pytest.mark.parametrize(("ending", "counts"), [("done", (0, 0)), ("fail", (0, 1)), ("release", (1, 0))])
async def test_a_job_can_be_settled_inside_its_block(shared, ending, counts):
    queue = shared.queue("mail")
    await queue.put("a letter")
    async with await queue.take() as job:
        assert await (job.fail(retry_in="1h") if ending == "fail" else getattr(job, ending)()) is not False
    await until(lambda: has_counts(queue, counts))


async def has_counts(queue, counts):
    return (await queue.counts())[:3] == (*counts, 0)


@pytest.mark.parametrize(
    ("error", "attempt"),
    [
        (SystemExit(2), 2),
        (BaseException("from a library"), 2),
        (asyncio.CancelledError(), 2),
        (KeyboardInterrupt(), 1),
    ],
)
async def test_only_a_shutdown_returns_a_job_without_counting_the_attempt(cluster, error, attempt):
    def do(value):
        raise error

    def program():
        with kit.connect_blocking(*cluster.addrs.values()) as shared:
            queue = shared.within(TIMEOUT).queue("mail")
            queue.put("a letter", attempts=1)
            with pytest.raises(type(error)):
                queue.work(do)
            return len(queue.dead_letters()) + 1

    assert await asyncio.to_thread(program) == attempt


async def test_a_job_that_awaits_a_cancelled_task_fails_and_its_worker_goes_on(shared):
    queue, stop = shared.queue("mail"), asyncio.Event()

    async def do(value):
        if value == "good":
            stop.set()
        else:
            cancelled = asyncio.Future()
            cancelled.cancel()
            await cancelled

    await queue.put("bad", attempts=1)
    await queue.put("good")
    await queue.work(do, until=stop)
    assert [(letter.value, letter.reason) for letter in await queue.dead_letters()] == [("bad", "CancelledError: ")]


@pytest.mark.usefixtures("awaited_releases")
async def test_a_reader_can_take_its_lock_again_while_a_writer_waits(shared):
    prices = shared.rwlock("prices")
    async with prices.read() as token:
        writer = asyncio.ensure_future(write(prices))
        while len(await shared.locks("prices")) < 2:
            await asyncio.sleep(0.01)
        async with shared.rwlock("prices").read() as again:
            assert again == token
        assert [holder.token for holder in await prices.read().holders()] == [token]
    assert await writer > token


async def write(lock):
    async with lock.write() as token:
        return token


async def test_counts_include_busy_workers_and_queues_that_have_only_a_timer(shared):
    await shared.timers.every("cleanup", "1h", queue="jobs")
    queue = shared.queue("jobs")
    assert (await queue.counts(), await queue.dead_letters()) == ((0, 0, 0, 0, 0), [])
    await queue.delete()
    await queue.put("a job")
    async with await queue.take():
        counts = await queue.counts()
        assert (counts.taken, counts.workers, counts.idle) == (1, 1, 0)


async def test_a_date_that_is_too_old_is_not_reported_as_already_set(shared, caplog):
    now = datetime.now(UTC)
    dates = [now + timedelta(days=1), now + timedelta(days=1), now - timedelta(days=2)]
    with caplog.at_level(logging.WARNING):
        assert [await shared.timers.at("launch", date, queue="jobs") for date in dates] == [True, False, None]
    assert caplog.text.count("timer 'launch' was not set, because its date") == 1


async def test_the_ends_of_each_range_work(cluster, shared):
    queue = shared.queue("mail")
    for lease in (1e-9, 1e9):
        await queue.put("a letter", priority=-(2**63), attempts=1_000_000)
        before = cluster[1].raft.status.applied_index
        try:
            await (await queue.take(lease=lease, timeout=0)).done()
        except kit.LeaseLost:  # calls may take longer than the shortest lease on a busy machine
            assert lease < 1
        assert cluster[1].raft.status.applied_index - before < 20
    async with shared.lock("report", ttl=1e9, timeout=1e308):
        pass
    for rate in (1e-12, 1e6):
        assert await shared.limiter(f"limit {rate}", rate, burst=10**9).allows(10**9)
    assert await shared.timers.every("rare", 1e9, queue="mail")
    assert await shared.timers.every("frequent", 0.01, queue="mail") and await shared.timers.cancel("frequent")
    await shared.dict("codes").set("brief", 1, ttl=1e-9)
    await cluster[1].raft.snapshot()


async def test_the_backoff_of_a_job_with_many_attempts_is_capped(cluster, shared):
    await shared.queue("mail").put("a letter", attempts=1_000_000)
    job = await shared.queue("mail").take()
    job.attempt = 999_999
    assert await job.fail()
    await until(lambda: cluster.read(lambda state: not state.queues._job_deadlines.has_pending))
    left = await cluster.read(lambda state: state.queues._job_deadlines.next_in(state.queues.alarms.passed))
    assert 512 < left <= 600.001


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda shared: shared.timers.every("busy", 1e-9, queue="jobs"), "at least 0.01 seconds"),
        (lambda shared: shared.limiter("mail", 1e-300).allows(), "between 1e-12 and 1,000,000 per second"),
        (lambda shared: shared.limiter("mail", float("nan")).allows(), "between 1e-12 and 1,000,000 per second"),
        (lambda shared: shared.queue("mail").put(1, attempts=10**7), "from 1 to 1,000,000"),
        (lambda shared: shared.queue("mail").put(1, priority=2**64), "priority"),
        (lambda shared: shared.queue("mail").take(lease=1e10), "at most 1,000,000,000"),
        (lambda shared: shared.lock("report", ttl=float("inf")), "at most 1,000,000,000"),
    ],
)
async def test_an_argument_outside_its_range_is_rejected(call, message):
    async with kit.connect("127.0.0.1:1") as shared:
        with pytest.raises(InvalidArgument, match=message):
            await call(shared)


async def test_a_change_feed_resumes_after_any_change(shared):
    orders = shared.dict("orders")
    since = await orders.set("first", 0)
    versions = await asyncio.gather(*(orders.set(f"order {number}", number) for number in range(5)))
    await orders.update({"a": 1, "b": 2, "c": 3}, ttl=0.01)
    changes = []
    for _ in range(11):
        changes.append(await anext(orders.changes(since=since)))
        since = changes[-1].version
    assert {change.key: change.version for change in changes[:5]} == {f"order {n}": versions[n] for n in range(5)}
    assert [(change.key, change.deleted) for change in changes[5:]] == [
        (key, is_deleted) for is_deleted in (False, True) for key in "abc"
    ]


async def test_no_client_can_advance_the_timers(cluster, shared):
    codes = shared.dict("codes")
    await codes.set("for a day", 1, ttl="1d")
    await codes.set("brief", 1, ttl=0.01)
    async for value in codes.watch("brief"):
        if value is None:
            break
    arguments = cluster[1].raft.status.term, 1e9, 2**60
    entry = beginning_of("Dicts", 1, "pass_time") + signature_of(Timed.pass_time).write(arguments, {})
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        for caller in (client, cluster[1].raft):
            with pytest.raises(Refused, match="pass_time"):
                await caller.at("queues").call(Queues.pass_time, *arguments)
        with pytest.raises(Refused, match="Dicts has no command 'pass_time'"):
            await client.propose(entry + Path(("dicts",)).data)
        with pytest.raises(InvalidArgument):
            await client.propose(INTERNAL_PREFIX + entry + Path(("dicts",)).data)
    assert await codes.get("for a day") == 1
