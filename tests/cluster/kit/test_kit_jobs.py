"""Queues and timers with real nodes, whose workers and leaders die (docs/kit/queues.md)."""

import asyncio
import math
import os
import time
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest

from raftify_ffi import RaftTimeout, kit
from raftify_ffi.kit import Queues, SharedState
from raftify_ffi.kit._common.retry import with_retries
from raftify_ffi.kit._common.values import written
from raftify_ffi.kit._queues import consumer
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, until

#: The jobs of the test in which workers and leaders die: `JOBS=10000 pytest …` takes longer.
JOBS = int(os.environ.get("JOBS", "300"))


@pytest.mark.hangs_after(300 + JOBS / 5)
async def test_no_job_is_lost_or_done_by_two_at_once_while_workers_and_leaders_die(
    raft_cluster: RaftClusters, failure: Failure
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    doing, done = set[int](), Counter[int]()
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue = shared.queue("mail")
        busy = asyncio.Semaphore(100)

        async def put(number: int) -> None:
            async with busy:
                # It is put once, however long there is no leader.
                data = written("a job", number)
                await cluster.at("queues").within(None).call(Queues.put, "mail", data, attempts=100)

        async def work() -> None:
            while True:
                job = await with_retries(lambda: queue.take(lease=5.0))
                assert job.value not in doing, "two workers have the same job while the lease of both holds"
                if job.value % 50 == 7 and job.attempt == 1:
                    await with_retries(partial(job.renew, 0.2))
                    continue  # the worker dies, and with it all it knows
                doing.add(job.value)
                await asyncio.sleep(0)
                doing.discard(job.value)
                done[job.value] += 1
                await with_retries(job.done)

        workers = [asyncio.create_task(work()) for _ in range(20)]
        putting = asyncio.gather(*map(put, range(JOBS)))
        await until(lambda: len(done) >= JOBS / 2, timeout=math.inf)
        await failure.fail(cluster.leader)
        await putting
        await asyncio.wait(
            [asyncio.create_task(until(lambda: _is_empty(queue), timeout=math.inf)), *workers],
            return_when="FIRST_COMPLETED",
        )
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)
        assert done.keys() == set(range(JOBS))
        assert done.total() < JOBS * 1.1, "most of them were done once"
    assert await cluster.states_equal()


async def _is_empty(queue: Any) -> bool:
    return sum((await with_retries(queue.counts))[:4]) == 0


async def test_a_worker_that_waits_hears_of_a_job_and_can_end_its_wait(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch, failure: Failure
) -> None:
    monkeypatch.setattr(consumer, "WAIT_S", 0.4)
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared, kit.on(cluster.followers[0].raft) as member:
        queue = shared.queue("mail")
        with pytest.raises(kit.QueueEmpty, match="no job is ready in the queue mail") as none:
            await queue.take(timeout=0)
        assert none.value.committed is False
        with pytest.raises(RaftTimeout, match="mail"):
            await queue.take(timeout=0.05)
        taking = [asyncio.create_task(one.queue("mail").take()) for one in (shared, member)]
        await until(lambda: _workers(queue, 2))
        await failure.fail(cluster.leader)
        await member.queue("mail").put({"to": ["ann", None, 1.5, b"\xff"]})
        (first,), _ = await asyncio.wait(taking, return_when="FIRST_COMPLETED")
        assert first.result().value == {"to": ["ann", None, 1.5, b"\xff"]}
        taking.remove(first)
        taking[0].cancel()
        await asyncio.wait(taking)
        await until(lambda: _workers(queue, 0))
        await first.result().release()
        assert (await queue.take(timeout=0)).attempt == 1


async def _workers(queue: Any, number: int) -> bool:
    return (await with_retries(queue.counts)).idle == number


@pytest.mark.usefixtures("late_grants")
async def test_a_body_is_cancelled_when_its_lease_is_lost(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.on(cluster[1].raft) as cut_off, kit.on(cluster[2].raft) as other:
        number = await cut_off.queue("mail").put("a")
        job = await cut_off.queue("mail").take(lease=3)
        next_one = asyncio.create_task(other.queue("mail").take())
        with cluster.partition([1], [2, 3]):
            with pytest.raises(kit.LeaseLost, match=f"job {number} of the queue mail was lost"):
                async with job:
                    await asyncio.Event().wait()
            again = await next_one
        assert (again.number, again.attempt) == (number, 2) and again.token > job.token
        assert not await job.done()
        assert await again.done()


async def test_workers_that_end_while_no_leader_is_there_keep_no_job(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(consumer, "MIN_WAIT_S", 3600.0)
    monkeypatch.setattr(consumer, "WAIT_S", 3600.0)
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue, begun = shared.queue("mail"), asyncio.Event()
        await queue.put("a")

        async def work(_: object) -> None:
            begun.set()
            await asyncio.Event().wait()

        workers = [asyncio.create_task(queue.work(work, lease="1h")) for _ in range(2)]
        await begun.wait()
        await until(lambda: _workers(queue, 1))
        for node in cluster.followers:
            await node.kill(settle=False)
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)
        await cluster.start()
        await with_retries(partial(queue.put, "b"))
        found = [(await with_retries(partial(queue.take, timeout=TIMEOUT))).value for _ in range(2)]
        assert sorted(found) == ["a", "b"]


async def test_timers_fire_once_over_a_change_of_the_leader(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        begun = time.monotonic()
        soon = datetime.now(UTC) + timedelta(seconds=1)
        for _ in range(3):  # each program sets them when it starts
            await shared.timers.at("launch", soon, queue="jobs", value={"rocket": 5})
            await shared.timers.every("cleanup", 1.2, queue="jobs")
            await shared.timers.cron("yearly", "0 0 1 1 *", queue="jobs")
        assert {"cleanup", "yearly"} <= (await shared.timers.all()).keys()
        await failure.fail(cluster.leader)
        values = []
        for _ in range(2):
            async with await with_retries(shared.queue("jobs").take) as job:
                values.append(job.value)
        assert sorted(values, key=str) == ["cleanup", {"rocket": 5}]
        assert time.monotonic() - begun >= 1.2
        assert await shared.timers.cancel("cleanup")
        assert not await shared.timers.at("launch", soon, queue="jobs", value={"rocket": 5})
        assert [*await shared.timers.all()] == ["yearly"]
        # A slow failover lets the periodic timer fire again before it is cancelled, but only once in each period.
        again = (await shared.queue("jobs").counts()).waiting
        assert time.monotonic() - begun >= 1.2 * (1 + again)
        for _ in range(again):
            async with await shared.queue("jobs").take() as job:
                assert job.value == "cleanup"
