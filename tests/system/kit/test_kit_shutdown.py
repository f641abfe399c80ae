"""Programs that end when the leader was lost just now, and what they give back before."""

import asyncio
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import kit
from raftify_ffi.kit import Shared, SharedState
from raftify_ffi.kit._common import releases
from raftify_ffi.kit._leases import keeper
from raftify_ffi.kit._queues import consumer
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT
from support.running.processes import Process

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONUNBUFFERED": "1"}

#: It ends by Ctrl-C, or by SIGTERM as the guide says. Nothing limits the wait of its end but the cluster, and its bodies do not wait at all.
PROGRAM = """
import contextlib, signal, sys, threading
from raftify_ffi import kit
from raftify_ffi.kit._common import releases
from raftify_ffi.kit._leases import keeper

releases._SHUTDOWN_WAIT_S, keeper.RELEASE_WAIT_S = 60.0, 0.0
signal.signal(signal.SIGTERM, signal.default_int_handler)
shared = kit.connect_blocking(*sys.argv[2:])
with contextlib.ExitStack() as stack:
    if sys.argv[1] == "with":
        stack.enter_context(shared)
    with shared.lock("report", ttl="1h"):
        print("has it", flush=True)
        threading.Event().wait()
"""


Body = Callable[..., Awaitable[None]]


async def inside(one: Any, body: Body) -> None:
    async with one:
        await body()


#: What a program has until `body` is cancelled.
HELD: dict[str, Callable[[Shared, Body], Coroutine[Any, Any, None]]] = {
    "lock": lambda shared, body: inside(shared.lock("report", ttl="1h"), body),
    "group": lambda shared, body: inside(shared.group("web", ttl="1h"), body),
    "election": lambda shared, body: shared.election("mailer", ttl="1h").run(body),
    "partition": lambda shared, body: shared.partition("shards", ["a", "b"], ttl="1h").run(body),
    "job": lambda shared, body: shared.queue("mail").work(body, lease="1h"),
}


async def nothing_is_held(cluster: LoopCluster[Any]) -> bool:
    return await cluster.read(lambda state: not state.leases.claims and not state.queues.busy.items)


@pytest.mark.parametrize(
    ("leader", "failure"),
    [("stays", "killed"), ("is lost", "killed"), pytest.param("is lost", "silent", marks=pytest.mark.deep)],
    indirect=["failure"],
)
@pytest.mark.parametrize("what", HELD)
async def test_a_program_that_ends_keeps_nothing(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch, what: str, leader: str, failure: Failure
) -> None:
    monkeypatch.setattr(releases, "_SHUTDOWN_WAIT_S", TIMEOUT)
    cluster = await raft_cluster(SharedState, nodes=3)
    begun = asyncio.Event()

    async def body(*_: object) -> None:
        begun.set()
        await asyncio.Event().wait()

    async with kit.connect(*cluster.addrs.values()) as shared:
        await shared.queue("mail").put("a")
        holder = asyncio.create_task(HELD[what](shared, body))
        await begun.wait()
        if leader == "is lost":
            monkeypatch.setattr(keeper, "RELEASE_WAIT_S", 0.0)
            monkeypatch.setattr(consumer, "RELEASE_WAIT_S", 0.0)
            await failure.fail(cluster.leader)
        holder.cancel()
        await asyncio.sleep(0)  # as after Ctrl-C: the holder has begun to end, and the program goes on
    assert await nothing_is_held(cluster)


async def test_a_job_is_done_also_if_its_worker_is_cancelled_while_it_says_so(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "_SHUTDOWN_WAIT_S", TIMEOUT)
    cluster = await raft_cluster(SharedState, nodes=3)
    begun, ends, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()
    async with kit.connect(*cluster.addrs.values()) as shared:
        await shared.queue("mail").put("a")

        async def work() -> None:
            async with await shared.queue("mail").take(lease="1h"):
                begun.set()
                await ends.wait()
                ended.set()

        worker = asyncio.create_task(work())
        await begun.wait()
        for node in cluster.followers:
            await node.kill()
        ends.set()
        await ended.wait()
        worker.cancel()
        await asyncio.wait([worker])
        assert worker.cancelled()
        starting = asyncio.create_task(cluster.start())
    await starting
    assert await cluster.read(lambda state: not any(state.queues.queue_totals()[2:]))


@pytest.mark.parametrize(("end", "by"), [("with", signal.SIGINT), ("without", signal.SIGTERM)])
@pytest.mark.prints_traceback("KeyboardInterrupt")
async def test_a_program_with_threads_that_is_interrupted_when_the_leader_is_lost_keeps_nothing(
    raft_cluster: RaftClusters, tmp_path: Path, end: str, by: int, failure: Failure
) -> None:
    """Without `with` the client is closed at the end of the program."""
    cluster = await raft_cluster(SharedState, nodes=3)
    with Process([sys.executable, "-c", PROGRAM, end, *cluster.addrs.values()], tmp_path, ENVIRONMENT) as program:
        await asyncio.to_thread(program.wait_for_line, "has it")
        await failure.fail(cluster.leader)
        program.interrupt(by)
        await asyncio.to_thread(program.wait, TIMEOUT)
    assert await nothing_is_held(cluster)


#: Its threads wait for a job and for a lock that somebody else has.
WAITING = """
import contextlib, sys, threading
from raftify_ffi import Closed, kit
from raftify_ffi.kit._common import releases

releases._SHUTDOWN_WAIT_S = 60.0


def until_closed(call):
    with contextlib.suppress(Closed):
        call()


def wait(shared, daemon):
    for one in (shared.queue("mail").take, shared.lock("report", ttl="1h").__enter__):
        threading.Thread(target=until_closed, args=[one], daemon=daemon).start()
    threading.Event().wait()


if sys.argv[1] == "with":
    with kit.connect_blocking(*sys.argv[2:]) as shared:
        wait(shared, False)
else:
    wait(kit.connect_blocking(*sys.argv[2:]), True)
"""


@pytest.mark.parametrize("end", ["with", "without"])
@pytest.mark.prints_traceback("KeyboardInterrupt")
async def test_threads_that_wait_leave_the_line_when_their_program_ends(
    raft_cluster: RaftClusters, tmp_path: Path, end: str
) -> None:
    """Otherwise the next job would wait for them, and the next owner of the lock."""
    cluster = await raft_cluster(SharedState, nodes=1)

    async def waiting() -> tuple[int, int]:
        return len(await shared.locks()) - 1, (await shared.queue("mail").counts()).workers

    async with kit.connect(*cluster.addrs.values()) as shared, shared.lock("report"):
        await shared.queue("mail").remove(await shared.queue("mail").put("the queue begins with it"))
        with Process([sys.executable, "-c", WAITING, end, *cluster.addrs.values()], tmp_path, ENVIRONMENT) as program:
            while await waiting() != (1, 1):
                await asyncio.sleep(0.01)
            program.interrupt(signal.SIGINT)
            await asyncio.to_thread(program.wait, TIMEOUT)
        assert await waiting() == (0, 0)


async def test_the_end_does_not_wait_for_what_goes_on(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The body of a lock may last longer than the connection, and nobody knows for how long."""
    monkeypatch.setattr(releases, "_SHUTDOWN_WAIT_S", 3600.0)
    cluster = await raft_cluster(SharedState, nodes=1)
    async with AsyncExitStack() as stack:
        shared = kit.on(cluster[1].raft)
        await stack.enter_async_context(shared.group("web"))
        await stack.enter_async_context(shared.lock("report"))
        await shared.close()
