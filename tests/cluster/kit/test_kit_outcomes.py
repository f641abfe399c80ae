"""The kit tells its callers accurately what has happened, for every argument that it accepts."""

import asyncio
import time

import pytest

from raftify_ffi import NoLeader, RaftTimeout, kit
from raftify_ffi.kit import SharedState
from support.kit.outcomes import cluster as cluster
from support.kit.outcomes import shared as shared
from support.plugins.deadlines import growing_timeouts
from support.polling import TIMEOUT


async def test_an_outage_is_never_reported_as_taken_or_empty(cluster, shared):
    await shared.queue("mail").put("later", delay="1h")
    assert await cluster.at("leases").call(kit.Leases.claim, "lock/report", "another client", 3600.0)

    def waits(timeout, of=shared):
        return [of.lock("report", timeout=timeout).__aenter__(), of.queue("mail").take(timeout=timeout)]

    for timeout in growing_timeouts(1.0):
        deadline = time.monotonic() + timeout
        begun_before = asyncio.gather(*waits(timeout), return_exceptions=True)
        while not begun_before.done() and not await cluster.read(lambda state: len(state.leases.waiting.items)):
            await asyncio.sleep(0.01)
        await cluster[1].kill()
        if time.monotonic() < deadline:  # otherwise the waits may have ended before the outage
            break
        await begun_before
        await cluster.start()
    begun_during = asyncio.gather(*waits(0.1), *waits(0, shared.within(0.1)), return_exceptions=True)
    assert [type(error) for error in await begun_before + await begun_during] == [NoLeader] * 6
    await cluster.start()
    await shared.close()


async def test_a_watch_that_starts_during_an_outage_waits(raft_cluster, caplog):
    cluster = await raft_cluster(SharedState, nodes=3, request_timeout=0.2)
    shared, (_, *others) = kit.on(cluster[1].raft), cluster.nodes
    version = await shared.within(TIMEOUT).dict("config").set("colour", "blue")
    for node in others:
        await node.kill(settle=False)
    watches = [
        shared.dict("config").watch("colour"),
        shared.counter("visits").watch(),
        shared.set("seen").watch(),
        shared.election("mailer").watch(),
        shared.group("web").watch(),
        cluster[1].raft.at("counters").watch(kit.Counters.value, "visits"),
        shared.dict("config").changes(),
    ]
    *firsts, change = [asyncio.ensure_future(anext(watch)) for watch in watches]
    while caplog.text.count("a watch is waiting for the cluster") < len(watches):
        assert not any(first.done() for first in (*firsts, change))
        await asyncio.sleep(0.01)
    await cluster.start()
    assert await asyncio.gather(*firsts) == ["blue", 0, set(), None, [], 0]
    while not change.done():
        await shared.within(TIMEOUT).dict("config").set("colour", "red")
    assert change.result().version > version


async def test_a_command_waits_for_a_batch_that_contains_a_cancelled_write(cluster):
    async with kit.connect(*cluster.addrs.values()) as shared:
        config = shared.within(TIMEOUT).dict("config")
        await config.set("status", "first")
        await cluster[1].kill()
        alone, kept, cancelled = (asyncio.ensure_future(config.set(key, "old")) for key in ("x", "y", "status"))
        await asyncio.sleep(0.05)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        with pytest.raises(RaftTimeout, match="an earlier write that was cancelled") as held_back:
            await shared.within(0.05).counter("other").add()
        assert held_back.value.committed is False
        newer = asyncio.ensure_future(config.set("status", "new"))
        await cluster.start()
        await asyncio.gather(alone, kept, newer)
        assert await config.contents() == {"status": "new", "x": "old", "y": "old"}
