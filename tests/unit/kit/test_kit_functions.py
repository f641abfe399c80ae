"""The functions that programs give to `raftify_ffi.kit`: plain ones where async ones belong, and the other way
round."""

import asyncio
import logging
import threading
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters


async def test_a_plain_function_does_its_work_once_where_an_async_one_belongs(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        queue, seen = shared.queue("mail"), list[str]()
        await queue.put("ann")
        await queue.put("bob")
        working = asyncio.create_task(queue.work(seen.append))  # type: ignore[arg-type]
        while any((counts := await queue.counts())[:4]):
            assert not counts.delayed, "it has failed, and is going to be done again"
            await asyncio.sleep(0.01)
        working.cancel()
        await asyncio.wait([working])
        assert seen == ["ann", "bob"]
        assert await shared.election("mailer").run(lambda term: term) > 0  # type: ignore[arg-type, return-value]
        await shared.dict("theme").transaction(lambda theme: theme.set("colour", "blue"))  # type: ignore[arg-type, return-value]
        assert await shared.dict("theme").get("colour") == "blue"


@pytest.mark.parametrize("what", ["lock", "job"])
@pytest.mark.usefixtures("late_grants")
async def test_who_loses_something_because_its_event_loop_stood_still_is_told_so(
    raft_cluster: RaftClusters, what: str
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    begun, gone = threading.Event(), threading.Event()

    async def program() -> None:
        async with kit.connect(cluster.addrs[1]) as shared:
            await shared.queue("mail").put("a letter")
            has = shared.lock("report", ttl=2) if what == "lock" else await shared.queue("mail").take(lease=2)
            with pytest.raises(kit.LeaseLost, match=r"was blocked for .* asyncio\.to_thread"):
                async with has:
                    begun.set()
                    gone.wait()  # holds the event loop of this program

    running = asyncio.create_task(asyncio.to_thread(asyncio.run, program()))
    await asyncio.to_thread(begun.wait)
    while await cluster.read(lambda state: bool(state.leases.claims or state.queues.busy.items)):
        await asyncio.sleep(0.001)
    gone.set()
    await running


async def test_an_async_function_is_refused_where_nothing_awaits_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    async def send(_: Any) -> None:
        raise AssertionError("nobody awaits this")

    def program() -> None:
        with kit.connect_blocking(*cluster.addrs.values()) as shared:
            queue, theme = shared.queue("mail"), shared.dict("theme")
            queue.put("ann")
            with pytest.raises(InvalidArgument, match=r"work\(\): send is async, but the blocking API cannot await it"):
                queue.work(send)
            with pytest.raises(InvalidArgument, match=r"transaction\(\): send is async"):
                theme.transaction(send)
            with pytest.raises(InvalidArgument, match=r"transaction\(\): the function returned a coroutine"):
                theme.transaction(lambda of: (of.set("colour", "blue"), send(of))[1])
            assert theme.get("colour") is None
            assert queue.counts().waiting == 1

            def once(value: Any) -> Any:
                return send(value) if queue.counts().dead == 0 else stop()

            def stop() -> None:
                raise SystemExit

            queue.delete()
            queue.put("ann", attempts=1)
            queue.put("bob", priority=-1)
            with pytest.raises(SystemExit):
                queue.work(once)
            (letter,) = queue.dead_letters()
            assert letter.value == "ann" and "returned a coroutine" in letter.reason

    await asyncio.to_thread(program)


async def test_the_log_shows_where_a_job_has_failed(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    async def send(letter: Any) -> None:
        letter["to"]

    with caplog.at_level(logging.WARNING, "raftify"):
        async with kit.connect(*cluster.addrs.values()) as shared:
            queue = shared.queue("mail")
            number = await queue.put("no dict", attempts=1)
            working = asyncio.create_task(queue.work(send))
            while not (await queue.counts()).dead:
                await asyncio.sleep(0.01)
            working.cancel()
            await asyncio.wait([working])
    assert f"job {number} of the queue mail failed on attempt 1: TypeError" in caplog.text
    assert 'letter["to"]' in caplog.text
