"""A node stops working on a query once nobody waits for its result."""

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import RaftError, RaftServiceClient, Replicated, query
from raftify_ffi._apply import query_threads
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue


class Endless(KeyValue):
    running = 0
    cancelled = 0

    async def query(self, data: bytes) -> None:
        self.running += 1
        try:
            await asyncio.Event().wait()
        finally:
            self.running -= 1
            self.cancelled += 1


CALLS: dict[str, Callable[[Any], Awaitable[object]]] = {
    "query": lambda caller: caller.query(b"x", timeout=None),
    "query too large for the call stream": lambda caller: caller.query(bytes(100_000), timeout=None),
    "watch": lambda caller: anext(caller.watch(b"x")),
}


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("end", ["disconnect", "cancel", "cancel on the node"])
async def test_a_running_query_is_cancelled_when_its_caller_leaves(tmp_path: Path, call: str, end: str) -> None:
    store = Endless()
    async with (
        one_node(tmp_path, store) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        task = asyncio.ensure_future(CALLS[call](raft if end == "cancel on the node" else client))
        await until(lambda: store.running)
        if end == "disconnect":
            await client.close()
        else:
            task.cancel()
        with contextlib.suppress(RaftError, asyncio.CancelledError):
            await task
        await until(lambda: (store.running, store.cancelled) == (0, 1))


STARTED: list[int] = []
RELEASED = threading.Event()


class Reports(Replicated):
    @query
    def quick(self) -> None: ...

    @query
    def slow(self, number: int) -> int:
        STARTED.append(number)
        assert RELEASED.wait(TIMEOUT)
        return number


async def test_queued_queries_of_a_closed_client_never_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 2)
    STARTED.clear()
    RELEASED.clear()
    async with one_node(tmp_path, Reports()) as raft:
        queries = raft._lifecycle.host._queries
        async with RaftServiceClient.connect(raft.addr) as client:
            await client.call(Reports.quick)  # a client's first call goes alone
            calls = asyncio.gather(
                *(client.within(TIMEOUT).call(Reports.slow, n) for n in range(20)), return_exceptions=True
            )
            await until(lambda: len(queries._running) == 20 and len(STARTED) == 2)
        await calls
        await until(lambda: not queries._running)
        async with RaftServiceClient.connect(raft.addr) as client:
            # The threads are still busy, so this one waits for them.
            later = asyncio.create_task(client.within(TIMEOUT).call(Reports.slow, 100))
            await until(lambda: queries._running)
            RELEASED.set()
            assert await later == 100
    assert STARTED[2:] == [100]
