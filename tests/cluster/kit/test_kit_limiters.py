"""Rate limiters: reservations, changed rates and resets."""

import asyncio

from raftify_ffi import kit
from raftify_ffi._replicated.machine import machine
from raftify_ffi.kit._limiters import waiters
from support.polling import until

HOURLY = 1 / 3600


async def reserved(shared, count):
    await until(shared.list_limiters, lambda limiters: [one.reserved for one in limiters] == [count])


async def test_a_waiter_that_polls_joins_the_wait_queue_after_the_upgrade(raft_cluster, monkeypatch):
    monkeypatch.setattr(machine, "NEWEST_FORMAT", 1)
    monkeypatch.setattr(waiters, "_PROBE_INTERVAL_S", 0)
    cluster, upgraded, polling = await raft_cluster(kit.SharedState, nodes=1), asyncio.Event(), asyncio.Event()
    node, poll = cluster[1], waiters.Waiters._poll

    async def poll_after_the_upgrade(*arguments):
        polling.set()
        await upgraded.wait()
        return await poll(*arguments)

    monkeypatch.setattr(waiters.Waiters, "_poll", poll_after_the_upgrade)
    async with kit.connect(cluster.addrs[1]).within(None) as shared:
        assert await shared.limiter("api", HOURLY).allows()
        waiting = asyncio.create_task(shared.limiter("api", HOURLY).wait())
        await polling.wait()
        await node.stop()
        monkeypatch.setattr(machine, "NEWEST_FORMAT", 2)
        await node.start()
        await until(lambda: node.raft.status.format is not None and node.raft.status.format.active >= 2)
        upgraded.set()
        await reserved(shared, 1)
        await shared.limiter("api", HOURLY).reset()
        await waiting
