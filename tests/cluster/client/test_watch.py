"""Who watches a query gets the present answer and then later ones, and never an older one."""

import asyncio
from pathlib import Path

from raftify_ffi import (
    RaftServiceClient,
)
from raftify_ffi.testing import RaftClusters
from support.client.watch import Counter
from support.harness import nodes_in_one_loop
from support.polling import TIMEOUT


async def test_a_watch_gives_the_present_answer_and_then_each_that_stays(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Counter) as rafts:
        await rafts[0].call(Counter.add)
        async with RaftServiceClient.connect(rafts[1].addr) as client:
            for watch in (client.watch(Counter.value), rafts[2].watch(Counter.value)):
                first = await anext(watch)
                for number in range(first + 1, first + 6):
                    await rafts[0].call(Counter.add)
                    assert await asyncio.wait_for(anext(watch), TIMEOUT) == number


async def test_nobody_goes_back_while_nodes_and_leaders_come_and_go(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Counter)
    seen: list[list[int]] = [[], [], []]
    last = 0

    async def look(client: RaftServiceClient, seen: list[int]) -> None:
        async for value in client.watch(Counter.value):
            seen.append(value)

    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        looking = [asyncio.ensure_future(look(client, one)) for one in seen]
        for number in (1, 2, 3):
            for _ in range(20):
                last = await cluster.call(Counter.add)
            await cluster[number].stop(settle=False)
            for _ in range(20):
                last = await cluster.call(Counter.add)
            await cluster[number].start(settle=False)
        while any(one[-1:] != [last] for one in seen):
            assert not any(task.done() for task in looking)
            await asyncio.sleep(0.05)
        for task in looking:
            task.cancel()
        await asyncio.gather(*looking, return_exceptions=True)
    assert all(one == sorted(set(one)) for one in seen)


async def test_a_node_that_is_cut_off_sends_those_who_watch_to_another(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Counter)
    alone = cluster.followers[0]
    async with RaftServiceClient.connect(alone.raft.addr, *cluster.addrs.values()) as client:
        watch = client.watch(Counter.value)
        assert await anext(watch) == 0
        others = [node for node in cluster.nodes if node is not alone]
        with cluster.partition([alone], others):
            assert await others[0].raft.within(TIMEOUT).call(Counter.add) == 1
            assert await asyncio.wait_for(anext(watch), TIMEOUT) == 1
