"""`within`: calls of what programs share that end by a deadline of their own (docs/kit/kit.md)."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, NoLeader, RaftTimeout, connect_blocking, kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT

#: Calls of each part, for async code and for threads.
CALLS: list[Callable[[Any], Any]] = [
    lambda shared: shared.dict("theme").get("colour"),
    lambda shared: shared.dict("theme").set("colour", "blue"),
    lambda shared: shared.dict("theme").set("colour", "blue", if_version=0),
    lambda shared: shared.dict("theme").contents(),
    lambda shared: shared.counter("visits").add(1),
    lambda shared: shared.set("seen").has("ann"),
    lambda shared: shared.limiter("mail", rate=5).allows(),
    lambda shared: shared.queue("mail").put("a letter"),
    lambda shared: shared.queue("mail").take(),
    lambda shared: shared.timers.all(),
    lambda shared: shared.lock("report").holders(),
    lambda shared: shared.barrier("start", 2).wait(),
    lambda shared: shared.locks(),
]


@pytest.mark.hangs_after(60)
async def test_each_call_ends_by_its_deadline_while_no_leader_is_there(raft_cluster: RaftClusters) -> None:
    """Without a deadline of their own they would wait for an hour."""
    cluster = await raft_cluster(SharedState, nodes=3, request_timeout=3600.0)
    member = cluster.followers[0]
    async with kit.on(member.raft) as shared, kit.connect(cluster.addrs[member.id]) as client:
        for node in cluster.nodes:
            if node is not member:
                await node.kill(settle=False)
        for quick in (shared.within(0.1), client.within(0.1)):
            for outcome in await asyncio.gather(*(call(quick) for call in CALLS), return_exceptions=True):
                assert isinstance(outcome, RaftTimeout), outcome
            with pytest.raises(
                NoLeader, match=r"lock/report: timed out after 0.1 s because the cluster did not answer"
            ):
                async with quick.lock("report"):
                    pass
        blocking = kit.on(connect_blocking(cluster.addrs[member.id]))
        for call in CALLS:
            with pytest.raises(RaftTimeout):
                await asyncio.to_thread(call, blocking.within(0.1))
        await asyncio.to_thread(blocking.close)
        patient = asyncio.gather(*(client.within(None).dict("theme").set(str(key), key) for key in range(3)))
        await cluster.start()
        await patient
        assert len(await shared.dict("theme").contents()) >= 3


async def test_a_deadline_limits_what_is_waited_for_and_not_what_goes_on(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    async def lead(term: int) -> int:
        return term

    async with kit.on(cluster[1].raft) as other, kit.connect(cluster.addrs[1]).within(0.2) as shared:
        async with other.lock("report"), other.election("mailer"):
            elected = asyncio.create_task(shared.election("mailer").run(lead))
            with pytest.raises(RaftTimeout, match=r"lock/report.* 0.2 s"):
                async with shared.lock("report"):
                    pass
            with pytest.raises(RaftTimeout, match=r"queue mail.* 0.2 s"):
                await shared.queue("mail").take()
        assert await elected
        hourly = shared.within(TIMEOUT).limiter("hourly", rate=1 / 3600)
        assert await hourly.allows()
        with pytest.raises(RaftTimeout, match=rf"the rate limiter hourly .* exceeds the timeout of {TIMEOUT:g} s"):
            await hourly.wait()
        done = asyncio.Event()

        async def work(_: object) -> None:
            done.set()

        working = asyncio.create_task(shared.queue("mail").work(work))
        while (await other.queue("mail").counts()).workers == 0:
            await asyncio.sleep(0.01)
        await other.queue("mail").put("a letter")
        await done.wait()
        working.cancel()
        await asyncio.wait([working])
        async with shared.lock("report", timeout=TIMEOUT):
            pass


def test_a_wrong_deadline_is_named_at_once() -> None:
    for shared in (kit.connect("127.0.0.1:1"), kit.connect_blocking("127.0.0.1:1")):
        with pytest.raises(InvalidArgument, match="timeout=-1"):
            shared.within(-1)
