"""The event loop of the blocking clients and nodes."""

import asyncio
import os
import threading
from contextlib import closing

import pytest

from raftify_ffi._client import event_loop
from raftify_ffi._client.event_loop import EventLoop
from support.polling import TIMEOUT


@pytest.fixture
def loop():
    with closing(EventLoop()) as loop:
        yield loop


def test_ready_callbacks_do_not_starve_descriptors(loop):
    async def main(reader, writer):
        readable = asyncio.Event()
        loop.add_reader(reader, readable.set)
        writer.write(b"x")
        while not readable.is_set():
            await asyncio.sleep(0)
        return loop.remove_reader(reader)

    read_end, write_end = os.pipe()
    with open(read_end, "rb") as reader, open(write_end, "wb", buffering=0) as writer:
        assert loop.run_until_complete(asyncio.wait_for(main(reader, writer), TIMEOUT))


def test_ready_callbacks_run_without_a_poll_between_them(loop, monkeypatch):
    polls = []
    select = event_loop._BaseSelector.select

    def recording(selector, timeout):
        if selector is loop._selector:
            polls.append(timeout)
        return select(selector, timeout)

    async def main():
        monkeypatch.setattr(event_loop, "_POLL_INTERVAL_S", TIMEOUT)
        monkeypatch.setattr(event_loop._BaseSelector, "select", recording)
        for _ in range(10):
            await asyncio.sleep(0)

    loop.run_until_complete(main())
    assert polls == []


def test_no_wake_up_is_lost_even_after_the_pipe_was_full(loop):
    done = threading.Semaphore(0)
    for _ in range(70_000):
        loop._write_to_self()

    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        for _ in range(200):
            loop.call_soon_threadsafe(done.release)
            assert done.acquire(timeout=TIMEOUT)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()


def test_the_pipe_closes_after_the_last_thread_that_is_waking_the_loop(loop):
    pipe = loop._pipe
    with open(os.dup(pipe.read_end), "rb", buffering=0) as reader:
        loop.close()
        os.write(pipe.write_end, b"x")
        assert reader.read(1) == b"x"
        del pipe
        assert reader.read(1) == b""
