"""Who watches a query gets the present answer and then later ones, and never an older one."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import (
    ApplyError,
    Closed,
    InvalidArgument,
    RaftServiceClient,
    connect_blocking,
)
from support.client.watch import Counter
from support.harness import one_node
from support.state_machines.stores import KeyValue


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
