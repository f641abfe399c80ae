"""A signal's handler, or the garbage collector with a finalizer, may interrupt any call on the same
thread. Such an interruption must not wait for a lock that its own thread holds, and must not make
the interrupted call forget a waiting caller."""

import asyncio
import contextlib
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

from raftify_ffi import PresentState, Role
from raftify_ffi._bridge import completions
from raftify_ffi._bridge.completions import TOKENS, Batch, Waiters
from raftify_ffi._model import events as _events
from raftify_ffi._model.events import EventHub, EventStream, LeaderChanged
from raftify_ffi._model.status import Status
from raftify_ffi._util import latch as _latch
from raftify_ffi._util.latch import Latch

#: The modules that have the locks.
FILES = {module.__file__ for module in (_events, _latch, completions)}
ENOUGH = 20.0


def interrupted(at: int, call: Callable[[], Any], interrupt: Callable[[], None]) -> bool:
    """Runs the call, and the interruption before the `at`-th line of the package. Returns False if
    there is no such line."""
    lines = 0
    failure: list[BaseException] = []

    def each_line(frame: FrameType, event: str, _: object) -> Any:
        nonlocal lines
        if frame.f_code.co_filename not in FILES:
            return None
        if event == "line":
            lines += 1
            if lines == at:
                sys.settrace(None)
                interrupt()
        return each_line

    def body() -> None:
        sys.settrace(each_line)
        try:
            call()
        except BaseException as error:
            failure.append(error)
        finally:
            sys.settrace(None)

    thread = threading.Thread(target=body, daemon=True)
    thread.start()
    thread.join(ENOUGH)
    assert not thread.is_alive(), f"interrupted at line {at}, it waits for itself"
    if failure:
        raise failure[0]
    return lines >= at


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


def test_a_latch_that_is_set_in_the_middle_of_a_wait_ends_it(loop: asyncio.AbstractEventLoop) -> None:
    at = 1
    while True:
        latch: Latch[int] = Latch()
        heard: list[int] = []

        def wait(latch: Latch[int] = latch, heard: list[int] = heard) -> None:
            async def waits() -> None:
                heard.append(await asyncio.wait_for(latch.wait(), ENOUGH))

            loop.call_later(0.01, latch.set, 2)
            loop.run_until_complete(waits())

        def interrupt(latch: Latch[int] = latch) -> None:
            latch.set(1)

        there = interrupted(at, wait, interrupt)
        assert heard in ([[1], [2]] if there else [[2]])
        assert latch._waiters == []
        if not there:
            return
        at += 1


@pytest.mark.parametrize("ends", [False, True], ids=["begins to wait", "ends to wait"])
def test_a_waiting_coroutine_begins_and_ends_in_the_middle_of_a_call_of_its_latch(
    loop: asyncio.AbstractEventLoop, ends: bool
) -> None:
    at = 1
    while True:
        latch: Latch[int] = Latch()
        others: list[Any] = []

        async def wait(latch: Latch[int] = latch) -> int:
            return await latch.wait()

        async def story(latch: Latch[int] = latch, others: list[Any] = others) -> None:
            other = latch.wait()
            other.send(None)
            others.append(other)
            waiting = asyncio.ensure_future(wait())
            await asyncio.sleep(0)
            latch.set(3)
            assert await asyncio.wait_for(waiting, ENOUGH) == 3

        def interrupt(latch: Latch[int] = latch, others: list[Any] = others) -> None:
            if ends:
                # The collector does this to a coroutine whose event loop was closed under it.
                for other in others:
                    other.close()
            else:
                other = latch.wait()
                with contextlib.suppress(StopIteration):  # it was set before
                    other.send(None)
                    others.append(other)

        there = interrupted(at, lambda: loop.run_until_complete(story()), interrupt)
        for other in others:
            other.close()
        assert latch._waiters == []
        if not there:
            return
        at += 1


def test_somebody_who_asks_for_events_in_the_middle_of_telling_them_hears_the_end(
    loop: asyncio.AbstractEventLoop,
) -> None:
    status = Status(1, "127.0.0.1:1", Role.LEADER)
    at = 1
    while True:
        hub = EventHub(loop)
        streams: list[EventStream] = []

        def ask(hub: EventHub = hub, streams: list[EventStream] = streams) -> None:
            stream = EventStream(lambda: status)
            streams.append(stream)
            hub.add(stream)

        async def tell(hub: EventHub = hub, ask: Callable[[], None] = ask) -> None:
            ask()
            hub.publish(LeaderChanged(1, 1))
            hub.end(None)

        async def read(streams: list[EventStream] = streams) -> None:
            for number, stream in enumerate(streams):
                events = [event async for event in stream]
                assert isinstance(events[0], PresentState)
                assert events[1:] == [LeaderChanged(1, 1)] or number == 1

        there = interrupted(at, lambda: loop.run_until_complete(tell()), ask)
        loop.run_until_complete(asyncio.wait_for(read(), ENOUGH))
        del streams[:]
        assert hub._streams == [], "nobody holds a stream that is not read any more"
        if not there:
            return
        at += 1


@pytest.mark.parametrize("refused", [False, True])
def test_somebody_who_proposes_in_the_middle_of_another_ones_proposal_has_its_outcome(
    loop: asyncio.AbstractEventLoop, refused: bool
) -> None:
    at = 1
    while True:
        waiters = Waiters(loop)
        # The tokens are taken before, not in the middle, because nothing is called while that lock
        # is held.
        rows = iter([TOKENS.take(3) for _ in range(4)])
        told: list[asyncio.Future[list[Any]]] = []

        def expects(waiters: Waiters = waiters, rows: Iterator[range] = rows) -> Batch:
            batch = Batch(3, loop.create_future())
            waiters.expect(batch, next(rows), loop)
            return batch

        def settles(batch: Batch, waiters: Waiters = waiters, told: list[asyncio.Future[list[Any]]] = told) -> None:
            for token in range(batch.first, batch.end):
                assert waiters.batch_of(token) is batch
                waiters.settle(batch, token, (b"done",))
            told.append(batch.future)

        def interrupt(
            waiters: Waiters = waiters,
            expects: Callable[[], Batch] = expects,
            settles: Callable[[Batch], None] = settles,
        ) -> None:
            batch = expects()
            if refused:
                waiters.forget(range(batch.first, batch.end))
            else:
                settles(batch)

        def call(
            waiters: Waiters = waiters,
            expects: Callable[[], Batch] = expects,
            settles: Callable[[Batch], None] = settles,
        ) -> None:
            first, second, third = expects(), expects(), expects()
            waiters.forget(range(second.first, second.end))
            settles(first)
            settles(third)

        there = interrupted(at, call, interrupt)
        assert [future.result() for future in told] == [[b"done"] * 3] * (3 if there and not refused else 2)
        assert (len(waiters), waiters._firsts) == (0, [])
        if not there:
            return
        at += 1
