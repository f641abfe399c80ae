"""Who watches a query gets the present answer and then later ones, and never an older one."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from cluster import nodes_in_one_loop, one_node
from stores import KeyValue

from raftify_ffi import (
    ApplyError,
    Closed,
    InvalidArgument,
    RaftServiceClient,
    Replicated,
    command,
    connect_blocking,
    query,
)
from raftify_ffi.testing import RaftClusters


class Counter(Replicated):
    count: int

    def __init__(self) -> None:
        self.count = 0

    @command
    def add(self, number: int = 1) -> int:
        self.count += number
        return self.count

    @query
    def value(self, above: int = -1) -> int:
        if self.count < 0:
            raise ValueError("below zero")
        return max(self.count, above)


async def test_a_watch_gives_the_present_answer_and_then_each_that_stays(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Counter) as rafts:
        await rafts[0].call(Counter.add)
        async with RaftServiceClient.connect(rafts[1].addr) as client:
            for watch in (client.watch(Counter.value), rafts[2].watch(Counter.value)):
                first = await anext(watch)
                for number in range(first + 1, first + 6):
                    await rafts[0].call(Counter.add)
                    assert await asyncio.wait_for(anext(watch), 30) == number


async def test_one_who_is_slow_skips_answers_and_gets_the_last(tmp_path: Path) -> None:
    async with one_node(tmp_path, Counter()) as raft, RaftServiceClient.connect(raft.addr) as client:
        watch = client.watch(Counter.value)
        assert await anext(watch) == 0
        for _ in range(500):
            await raft.call(Counter.add)
        assert await anext(watch) == 500
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(anext(watch), 0.3)
        await raft.call(Counter.add)
        assert await anext(watch) == 501, "it goes on after a step that was given up"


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
            await cluster[number].stop()
            for _ in range(20):
                last = await cluster.call(Counter.add)
            await cluster[number].start()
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
            assert await others[0].raft.within(60.0).call(Counter.add) == 1
            assert await asyncio.wait_for(anext(watch), 60) == 1


async def test_a_query_is_run_once_for_all_who_watch_it_and_only_after_changes(tmp_path: Path) -> None:
    class Counted(KeyValue):
        asked = 0

        def query(self, data: bytes) -> bytes:
            self.asked += 1
            return self.data.get(data.decode(), "").encode()

    store = Counted()
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        watches = [client.watch(b"a") for _ in range(100)]
        await asyncio.gather(*map(anext, watches))
        steps = [asyncio.ensure_future(anext(watch)) for watch in watches]
        await asyncio.sleep(0.5)
        before = store.asked
        await asyncio.sleep(0.5)
        assert store.asked == before, "nothing has changed"
        await raft.propose(b"a=1")
        assert set(await asyncio.gather(*steps)) == {b"1"}
        assert store.asked <= before + 5


async def test_what_a_watched_query_raises_reaches_those_who_watch(tmp_path: Path) -> None:
    async with one_node(tmp_path, Counter()) as raft, RaftServiceClient.connect(raft.addr) as client:
        watch = client.watch(Counter.value, above=7)
        assert await anext(watch) == 7
        await raft.call(Counter.add, -1)
        with pytest.raises(ApplyError, match="below zero"):
            await anext(watch)
        await raft.call(Counter.add, 9)
        assert await anext(watch) == 8
        with pytest.raises(InvalidArgument, match="cannot be watched"):
            client.watch(Counter.add)  # type: ignore[call-overload]
        with pytest.raises(InvalidArgument, match="Expected `int`, got `str`"):
            client.watch(Counter.value, "7")  # type: ignore[call-overload]
        step = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(0.1)
        await client.close()
        with pytest.raises(Closed):
            await step


async def test_programs_without_an_event_loop_watch_too(tmp_path: Path) -> None:
    def look(addr: str) -> list[int]:
        with connect_blocking(addr) as client:
            assert client.call(Counter.value) == 0
            seen = []
            for value in client.watch(Counter.value):
                seen.append(value)
                if value == 3:
                    return seen
                client.call(Counter.add)
        raise AssertionError("it goes on for ever")

    async with one_node(tmp_path, Counter()) as raft:
        assert await asyncio.to_thread(look, raft.addr) == [0, 1, 2, 3]
