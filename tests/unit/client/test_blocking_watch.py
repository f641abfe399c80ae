"""Blocking watches with timeouts and `close`, and blocking calls on a thread that runs an event loop."""

import asyncio
import gc
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftify_ffi import Closed, InvalidArgument, RaftTimeout, connect_blocking, kit
from raftify_ffi._client.loop_thread import ThreadCall
from support.harness import free_addrs
from support.polling import eventually


@pytest.fixture
async def addr(raft_cluster):
    return (await raft_cluster(kit.SharedState, nodes=1)).addrs[1]


def poll(watch):
    try:
        return [watch.next(timeout=0)]
    except RaftTimeout:
        return None


async def test_a_watch_loses_nothing_however_short_its_timeouts_are(addr):
    def program():
        with kit.connect_blocking(addr) as shared, shared.counter("a").watch() as watch:
            assert eventually("the first value", lambda: poll(watch)) == [0]
            with pytest.raises(RaftTimeout, match=r"no new result within 0\.01 s"):
                watch.next(timeout="10ms")
            shared.counter("a").add(5)
            assert eventually("the second value", lambda: poll(watch)) == [5]
        assert list(watch) == []

    await asyncio.to_thread(program)


async def test_an_interrupt_as_a_message_arrives_loses_nothing(addr, monkeypatch):
    outcome = ThreadCall.outcome

    def interrupted_outcome(call):
        outcome(call)
        raise KeyboardInterrupt

    def program():
        with kit.connect_blocking(addr) as shared, shared.channel("a").subscribe() as messages:
            for number in (1, 2):
                shared.channel("a").publish(number)
            with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
                patch.setattr(ThreadCall, "outcome", interrupted_outcome)
                next(messages)
            assert next(messages) == 1

    await asyncio.to_thread(program)


async def test_close_ends_the_waits_of_other_threads(addr):
    def program():
        with connect_blocking(addr) as client, ThreadPoolExecutor() as pool:
            watch = client.at("counters").watch(kit.Counters.value, "a")
            assert next(watch) == 0
            loop, single = pool.submit(list, watch), pool.submit(watch.next)
            eventually("a request is open", lambda: watch._reader._requests)
            watch.close()
            watch.close()
            assert loop.result() == []
            with pytest.raises(Closed, match="watch is closed"):
                single.result()

    await asyncio.to_thread(program)


async def test_a_watch_that_is_dropped_ends_its_request(addr):
    def program():
        with kit.connect_blocking(addr) as shared:
            watch = shared.counter("a").watch()
            assert (next(watch), poll(watch)) == (0, None)
            (request,) = watch._reader._requests.values()
            del watch
            gc.collect()
            eventually("the request is cancelled", request.cancelled)

    await asyncio.to_thread(program)


async def test_calls_on_an_event_loop_are_opt_in(addr):
    with pytest.raises(InvalidArgument, match="allow_in_event_loop=True"):
        connect_blocking(addr).status()
    pickled = pickle.dumps(connect_blocking(*free_addrs(1), allow_in_event_loop=True))
    with pickle.loads(pickled) as client, pytest.raises(RaftTimeout):
        client.propose(b"", timeout=0)

    async def view():
        with kit.connect_blocking(addr, allow_in_event_loop=True) as shared, shared.lock("a"):
            return shared.counter("a").add()

    assert await asyncio.to_thread(asyncio.run, view()) == 1
