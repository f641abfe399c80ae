"""Queues and timers on one node (docs/kit/queues.md)."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, ProposalTooLarge, Refused, kit
from raftify_ffi.kit import Queues, SharedState
from raftify_ffi.kit._common.retry import with_retries
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster
from support.polling import until


async def _workers(queue: Any, number: int) -> bool:
    return (await with_retries(queue.counts)).idle == number


async def test_many_workers_may_wait(raft_cluster: RaftClusters) -> None:
    """More than are near their turn at once."""
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue = shared.queue("mail")
        await queue.remove(await queue.put("the queue begins with it"))
        taking = [asyncio.create_task(queue.take()) for _ in range(80)]
        await until(lambda: _workers(queue, 80))
        await asyncio.gather(*map(queue.put, range(80)))
        assert sorted([(await one).value for one in taking]) == [*range(80)]


async def test_work_tries_a_job_again_and_then_makes_it_a_dead_letter(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue, seen = shared.queue("mail"), list[str]()

        async def send(name: str) -> None:
            seen.append(name)
            if name == "nobody":
                raise LookupError("no such \udcff name")

        await queue.put("nobody", attempts=1)
        await queue.put("ann", priority=-1)
        working = asyncio.create_task(queue.work(send))
        await until(lambda: _is_done(queue))
        assert seen == ["nobody", "ann"]
        ((number, value, attempts, reason),) = await queue.dead_letters()
        assert (value, attempts, reason) == ("nobody", 1, r"LookupError: no such \udcff name")
        assert caplog.text.encode(), "it can be written to a file"
        assert await queue.revive(number)
        await until(lambda: _is_done(queue))
        working.cancel()
        await asyncio.wait([working])
        assert seen == ["nobody", "ann", "nobody"]
        # Another program puts what is no MessagePack.
        await cluster.at("queues").call(Queues.put, "mail", b"\xc1")
        assert (await queue.take()).value == b"\xc1"
        await queue.delete()
        with pytest.raises(Refused, match="no queue named 'mail'"):
            await queue.counts()


async def _is_done(queue: Any) -> bool:
    counts = await queue.counts()
    return (counts.waiting, counts.taken, counts.dead) == (0, 0, 1)


@pytest.mark.parametrize("event", [asyncio.Event, threading.Event])
@pytest.mark.parametrize("waits", ["in a task", "in a thread"])
async def test_a_worker_that_is_to_end_does_its_job_first_and_takes_no_other(
    raft_cluster: RaftClusters, waits: str, event: Callable[[], Any]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    begun, goes_on, done = threading.Event(), threading.Event(), list[str]()

    def send(name: str) -> None:
        begun.set()
        assert goes_on.wait(60)
        done.append(name)

    def work(end: Any) -> Awaitable[None]:
        if waits == "in a thread":
            return asyncio.to_thread(threaded.queue("mail").work, send, until=end)
        return queue.work(lambda name: asyncio.to_thread(send, name), until=end)

    threaded = kit.connect_blocking(*cluster.addrs.values())
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue = shared.queue("mail")
        await queue.put("ann")
        end = event()
        worker = asyncio.ensure_future(work(end))
        await asyncio.to_thread(begun.wait, 60)
        await queue.put("bob")
        end.set()
        goes_on.set()
        await worker
        assert done == ["ann"] and (await queue.take(timeout=0)).value == "bob"
        end = event()
        worker = asyncio.ensure_future(work(end))
        await until(lambda: _workers(queue, 1))
        end.set()
        await worker
        await until(lambda: _workers(queue, 0))
    await asyncio.to_thread(threaded.close)


async def test_wrong_arguments_are_told_to_their_caller(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, max_proposal_size=100_000)
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue, timers = shared.queue("mail"), shared.timers
        itself: list[Any] = []
        itself.append(itself)
        for value, reason in (
            ({1, 2}, "set is not supported"),
            (datetime.now(), r"datetime is not supported; convert it with isoformat\(\)"),
            ({5: 1}, "dict keys must be strings"),
            ([float("nan")], "nan and inf are not supported"),
            (1 << 70, "value must be JSON-serializable or bytes"),
            (itself, "value must be JSON-serializable or bytes"),
            ("\udcff", "value must be JSON-serializable or bytes"),
        ):
            with pytest.raises(InvalidArgument, match=reason):
                await queue.put(value)
        with pytest.raises(ProposalTooLarge):
            await queue.put("a" * 100_000)
        with pytest.raises(InvalidArgument, match="delay: 'soon' is not a valid duration; use a number of seconds"):
            await queue.put("a", delay="soon")
        with pytest.raises(InvalidArgument, match="lease=0: the duration must be greater than 0"):
            await queue.take(lease=0)
        with pytest.raises(InvalidArgument, match="delay=-1: the duration must be at least 0"):
            await queue.put("a", delay=-1)
        with pytest.raises(InvalidArgument, match="ttl='0s': the duration must be greater than 0"):
            await shared.dict("theme").set("colour", "blue", ttl="0s")
        with pytest.raises(InvalidArgument, match="dict key: expected a string, not 5"):
            await shared.dict("theme").set(5, "blue")  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match=r"queue\(\): expected a string, not 5"):
            shared.queue(5)  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match=r"until must be an asyncio\.Event or a threading\.Event, not '5s'"):
            await queue.work(print, until="5s")  # type: ignore[arg-type]
        with pytest.raises(InvalidArgument, match="with a time zone"):
            await timers.at("launch", datetime(2030, 1, 1), queue="jobs")
        with pytest.raises(InvalidArgument, match="five fields"):
            await timers.cron("nightly", "daily", queue="jobs")
        with pytest.raises(Refused, match="no queue named 'mial'"):
            await shared.queue("mial").counts()


async def test_threads_work_on_jobs_too(raft_cluster: RaftClusters) -> None:
    cluster: LoopCluster[SharedState] = await raft_cluster(SharedState, nodes=1)

    def program() -> list[Any]:
        found: list[Any] = []
        with kit.connect_blocking(*cluster.addrs.values()) as shared:
            queue = shared.queue("mail")
            queue.put("ann")
            queue.put("bob", delay="0.1s")
            with queue.take() as job:
                found.append(job.value)
                assert not job.lost and queue.counts().taken == 1
            with pytest.raises(LookupError), queue.take() as job:
                found.append(job.value)
                raise LookupError("bob")
            shared.timers.every("cleanup", "1h", queue="mail")
            found.append(queue.counts().delayed)

            def stop(value: Any) -> None:
                found.append(value)
                raise SystemExit

            queue.put("cid")
            with pytest.raises(SystemExit):
                queue.work(stop)
        return found

    assert await asyncio.to_thread(program) == ["ann", "bob", 1, "cid"]


async def test_queues_may_stand_in_a_state_machine_of_a_program(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shop, nodes=1)
    async with kit.on(cluster[1].raft, queues="orders") as shared:
        await shared.queue("books").put("a book")
        assert (await shared.queue("books").take()).value == "a book"


class Shop(kit.SharedState):
    orders: Queues

    def __init__(self) -> None:
        super().__init__()
        self.orders = Queues()
