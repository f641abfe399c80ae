"""Rate limiters: reservations, changed rates and resets."""

import asyncio
import random

import pytest

from raftify_ffi import Closed, InvalidArgument, kit
from raftify_ffi.kit._limiters import handles
from raftify_ffi.kit._limiters.schedule import permits_behind
from support.harness import free_addrs
from support.polling import until

HOURLY = 1 / 3600


@pytest.fixture
def limits():
    limits = kit.Limits()
    limits.raft.now = 4e9  # a future time, which only the test advances
    return limits


def admitted(limits, rate, burst):
    return sum(limits.take("api", rate, burst) == 0 for _ in range(200))


def test_used_permits_carry_over_to_a_higher_rate(limits):
    assert limits.take("api", 10 * HOURLY, 10, 3) == 0
    assert admitted(limits, 100.0, 100) == 97


def test_a_rejected_call_still_switches_to_its_rate(limits):
    assert admitted(limits, HOURLY, 10) == 10
    assert limits.take("api", 2.0, 1) == 0.5
    limits.raft.now += 0.5
    assert limits.take("api", 2.0, 1) == 0


def test_a_lower_limit_applies_immediately_and_delays_by_one_interval(limits):
    assert admitted(limits, 100.0, 100) == 100
    assert limits.take("api", HOURLY, 10) == pytest.approx(3600)


def test_alternating_limits_admit_no_more_than_the_larger_one(limits):
    assert sum(admitted(limits, 1.0, burst) for burst in (100, 1) * 5) == 100


def test_format_1_keeps_its_results_and_its_debt_is_capped_later(limits):
    limits.raft._format = 1
    assert limits.take("api", 10 * HOURLY, 10, 3) == 0
    assert limits.take("api", 100.0, 100) == pytest.approx(1079.01)
    assert limits._limit_table.limit("api")[1] is None
    limits.raft._format = 2
    assert limits.take("api", 100.0, 100) == 0.01


@pytest.mark.parametrize("seed", range(5))
def test_the_schedule_matches_a_list_of_waiters(limits, seed):
    """The model is a bucket of tokens, which may be negative, and the list of waiters who are owed them."""
    draw, burst, tokens, waiters = random.Random(seed), 4, 4.0, []
    for _ in range(400):
        count, choice = draw.randint(1, 3), draw.random()
        if choice < 0.5:
            (reservation,) = limits.reserve_permits("api", 2.0, burst, [(count, 20.0)])
            assert reservation.wait == max(0, count - tokens) / 2
            tokens -= count if reservation.wait <= 20 else 0
            waiters += [(reservation, count)] if reservation.ticket else []
        elif choice < 0.8 and waiters:
            reservation, count = waiters.pop(draw.randrange(len(waiters)))
            limits.cancel_permits("api", reservation.queue, [(reservation.ticket, count)] * 2)
            tokens += count
            schedule = limits.limit_schedule("api")
            behind = permits_behind(schedule.newest, schedule.gaps)
            for place, (reservation, _) in enumerate(waiters):
                owed = -tokens - sum(count for _, count in waiters[place + 1 :])
                assert max(0, schedule.wait - behind(reservation.ticket) / 2) == max(0, owed / 2)
        else:
            limits.raft.now += count / 4
            tokens = min(burst, tokens + count / 2)
        while waiters and sum(count for _, count in waiters[1:]) >= -tokens:
            del waiters[0]


@pytest.fixture
async def cluster(raft_cluster):
    return await raft_cluster(kit.SharedState, nodes=1)


async def reserved(shared, count):
    await until(shared.list_limiters, lambda limiters: [one.reserved for one in limiters] == [count])


async def test_waiters_are_admitted_in_order_and_share_entries(cluster):
    raft, order = cluster[1].raft, []
    async with kit.connect(raft.addr) as shared:

        async def wait(number):
            await shared.within(None).limiter("api", HOURLY).wait()
            order.append(number)

        assert await shared.limiter("api", HOURLY).allows()
        before, tasks = raft.status.last_index, [asyncio.create_task(wait(number)) for number in range(300)]
        await reserved(shared, 300)
        await shared.limiter("api", 1000).allows()  # the waiters switch to this rate
        await asyncio.gather(*tasks)
        assert order == [*range(300)]
        assert raft.status.last_index - before < 10


async def test_cancelled_and_rejected_waits_take_no_permits(cluster):
    async with kit.connect(cluster.addrs[1]) as shared:
        limiter = shared.limiter("api", HOURLY)
        await limiter.wait()
        tasks = [asyncio.create_task(limiter.wait()) for _ in range(20)]
        await reserved(shared, 20)
        tasks.insert(0, asyncio.create_task(limiter.wait()))
        await asyncio.sleep(0)  # its reservation is in flight
        tasks[0].cancel()
        with pytest.raises(kit.NotAcquired, match="exceeds the timeout of 90 s"):
            await limiter.wait(timeout="1m30s")
        for task in tasks[:-1]:
            task.cancel()
        await reserved(shared, 1)
        assert await limiter.reset()
        await tasks[-1]
        assert not await limiter.allows()
        waiting = asyncio.create_task(limiter.wait())
        await reserved(shared, 1)
    with pytest.raises(Closed):
        await waiting


async def test_closing_the_client_cancels_the_reservations_of_its_waiters(cluster):
    async with kit.connect(cluster.addrs[1]) as other:
        async with kit.connect(cluster.addrs[1]) as shared:
            waits = asyncio.gather(*(shared.limiter("api", HOURLY).wait() for _ in range(11)), return_exceptions=True)
            await reserved(other, 10)
            while sum(queue.size for queue in shared._waiters._queues.values()) < 10:  # the replies have arrived
                await asyncio.sleep(0.01)
        assert [type(one) for one in await waits].count(Closed) == 10
        assert [one.reserved for one in await other.list_limiters()] == [0]


def test_a_scan_reads_only_its_own_limits_even_if_they_are_idle(limits):
    for name in "abcde":
        limits.take(name, HOURLY if name in "be" else 1.0, 1)
    limits.raft.now += 5
    pages = [limits.limit_scan("", after, 2) for after in (None, "b", "d", "e")]
    found = [([one.name for one in page], after) for page, after in pages]
    assert found == [(["b"], "b"), ([], "d"), (["e"], "e"), ([], None)]


async def test_a_listing_continues_past_idle_limiters(cluster, monkeypatch):
    monkeypatch.setattr(handles, "_LIMITERS_PER_QUERY", 2)
    async with kit.connect(cluster.addrs[1]) as shared:
        for name in "abcdefgh":
            await shared.limiter(name, HOURLY if name in "aefh" else 1e6).allows()

        async def names(**options):
            return "".join(one.name for one in await shared.list_limiters(**options))

        await until(names, lambda found: found == "aefh")
        assert [await names(limit=2), await names(after="a", limit=2), await names(after="h")] == ["ae", "ef", ""]


@pytest.mark.parametrize("number", [0, 10**9 + 1, 1.0, True, None])
async def test_an_invalid_count_or_burst_is_named(number):
    shared = kit.connect(*free_addrs(1))
    with pytest.raises(InvalidArgument, match="the burst must be an integer from 1 to 1,000,000,000"):
        shared.limiter("api", 1, number)
    for call in (shared.limiter("api", 1).wait, shared.limiter("api", 1).allows):
        with pytest.raises(InvalidArgument, match="the count must be an integer from 1 to 1,000,000,000"):
            await call(number)
