"""A client sends concurrent queries together, and each still has its own outcome."""

import asyncio
import threading

import pytest

from raftify_ffi import ApplyError, Closed, RaftServiceClient, RaftTimeout, Refused, query
from raftify_ffi._classes.definition.arguments import ArgumentCodec
from raftify_ffi._ffi.client import NativeClient
from raftify_ffi._ffi.node import NativeNode
from support.client.queries import Purse
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

RELEASED = threading.Event()


class Echo(KeyValue):
    """Returns each query, but never answers one that starts with `wait`."""

    def __init__(self):
        super().__init__()
        self.seen = []
        self.waiting = set()

    async def query(self, data):
        self.seen.append(data)
        if data == b"refuse":
            raise Refused("no")
        if data.startswith(b"wait"):
            self.waiting.add(data)
            try:
                await asyncio.Event().wait()
            finally:
                self.waiting.remove(data)
        return data


class SlowPurse(Purse):
    @query
    def slow(self) -> bool:
        return RELEASED.wait(TIMEOUT)


def record_calls(monkeypatch, cls, name):
    """Returns a list that gets the arguments of each call of a method."""
    calls = []
    method = getattr(cls, name)

    def recording(self, *arguments):
        calls.append(arguments)
        return method(self, *arguments)

    monkeypatch.setattr(cls, name, recording)
    return calls


@pytest.mark.parametrize("options", ["", "?level=stale"])
async def test_concurrent_queries_share_calls_into_the_library(tmp_path, monkeypatch, options):
    rows = record_calls(monkeypatch, NativeClient, "query_row")
    queries = [b"%d" % number for number in range(100)]

    async with (
        one_node(tmp_path, Echo()) as raft,
        RaftServiceClient.connect(f"raftify://{raft.addr}{options}") as client,
    ):
        await raft.read()
        assert await asyncio.gather(*map(client.query, queries)) == queries

    assert [len(sizes) for _, _, _, sizes, _ in rows] == [32, 32, 32, 4]
    assert {is_stale for *_, is_stale in rows} == {bool(options)}


async def test_a_sequential_query_is_sent_before_the_event_loop_runs_again(tmp_path, monkeypatch):
    sent = record_calls(monkeypatch, NativeClient, "query")

    async with one_node(tmp_path, Echo()) as raft, RaftServiceClient.connect(raft.addr) as client:
        was_immediate = False
        async with asyncio.timeout(TIMEOUT):
            while not was_immediate:  # the node's own requests on this event loop count as concurrent calls
                sent.clear()
                task = asyncio.create_task(client.query(b"x"), eager_start=True)
                was_immediate = bool(sent)
                assert await task == b"x"


async def test_each_query_of_a_batch_has_its_own_error_deadline_and_cancellation(tmp_path):
    store = Echo()
    huge = bytes(5 << 20)

    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        await asyncio.gather(client.query(b"a"), client.query(b"b"))
        tasks = {
            data: asyncio.create_task(client.query(data, timeout=None))
            for data in (b"wait 1", b"wait 2", b"unsent", b"refuse", b"small", huge)
        }
        late = asyncio.create_task(client.query(b"wait 3", timeout=0.5))
        asyncio.get_running_loop().call_soon(tasks[b"unsent"].cancel)

        assert await tasks[b"small"] == b"small"
        assert await tasks[huge] == huge
        with pytest.raises(Refused, match="no"):
            await tasks[b"refuse"]
        with pytest.raises(RaftTimeout) as timed_out:
            await late
        assert timed_out.value.committed is False

        await until(lambda: store.waiting == {b"wait 1", b"wait 2"})
        tasks[b"wait 1"].cancel()
        await until(lambda: store.waiting == {b"wait 2"})
        await client.close()
        with pytest.raises(Closed):
            await tasks[b"wait 2"]

    assert b"unsent" not in store.seen


async def test_a_slow_large_or_failing_query_of_a_class_does_not_affect_its_batch(tmp_path):
    RELEASED.clear()
    async with one_node(tmp_path, SlowPurse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.call(SlowPurse.put, 5)
        slow = asyncio.create_task(client.call(SlowPurse.slow))
        try:
            large, failed, *small = await asyncio.gather(
                client.call(SlowPurse.bytes, 2 << 20),
                client.call(SlowPurse.broken, "disk"),
                *(client.call(SlowPurse.total, least) for least in range(10)),
                return_exceptions=True,
            )
            assert not slow.done()
        finally:
            RELEASED.set()
        assert await slow

    assert (len(large), type(failed), small) == (2 << 20, ApplyError, [5] * 6 + [0] * 4)


async def test_a_node_sends_the_small_results_of_a_batch_together(tmp_path, monkeypatch):
    packed = record_calls(monkeypatch, NativeNode, "answer_packed")
    sizes = [0, 1, 100_000, 1, 300]

    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        async with asyncio.timeout(TIMEOUT):
            while not packed:  # on a busy machine, a thread may not finish while the event loop waits for it
                results = await asyncio.gather(*(client.call(Purse.bytes, size) for size in sizes))
                assert results == list(map(bytes, sizes))

    assert all(len(answers) < 100_000 for (answers,) in packed)


async def test_the_arguments_of_a_query_are_encoded_once(tmp_path, monkeypatch):
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.call(Purse.put, 5)
        written = record_calls(monkeypatch, ArgumentCodec, "write")
        assert await client.call(Purse.total, 3) == 5

    assert len(written) == 1
