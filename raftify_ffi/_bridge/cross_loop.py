"""Handles calls made from an event loop other than the home loop.

The home loop is the loop on which the node or client was started. All replies arrive there.

The library enforces deadlines, and reports what is known about a request that timed out. But if the home loop is
stalled, because it is not running or is blocked, no reply reaches the calling loop. The calling loop therefore monitors
its own calls. When a deadline passes, it pings the home loop. If the ping goes unanswered, it fails the call itself.
Otherwise the call keeps waiting for the library's reply.
"""

import asyncio
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Final

from .._errors import Closed, RaftTimeout
from .._util.threads import resolve, tell

#: The interval, in seconds, at which a calling loop checks its calls and whether the home loop is still open.
_POLL_INTERVAL_S: Final = 0.5
#: The minimum interval between checks, in seconds. Each check scans all calls, and deadlines may be close together.
_MIN_POLL_INTERVAL_S: Final = 0.02
#: How long the home loop has to answer a ping, in seconds.
_PING_TIMEOUT_S: Final = 0.25


def stands_still(home: asyncio.AbstractEventLoop, seconds: float, committed: bool | None) -> RaftTimeout:
    """Returns the error for a call that timed out because its home loop is stalled."""
    if home.is_running():
        why = (
            "is blocked by a synchronous call such as time.sleep(); use an async equivalent, or move the call to "
            "asyncio.to_thread()"
        )
    else:
        why = (
            "is not running; keep that loop running, or start and call on the same loop (with pytest-asyncio, use the "
            "same loop_scope for a fixture and the tests that use it)"
        )
    text = f"no response within {seconds:g} s: the event loop on which the node or client was started {why}"
    return RaftTimeout(text, committed=committed, retryable=home.is_running())


def gone(committed: bool | None) -> Closed:
    """Returns the error for a call whose home loop is closed."""
    return Closed(
        "the event loop of this node or client was closed; create a new node or client on a running loop",
        committed=committed,
    )


def _is_pending(future: asyncio.Future[Any] | None) -> bool:
    return future is not None and not future.done()


class OtherLoop:
    """Monitors the calls of one event loop to nodes on another. Everything but `_sign` runs on the calling loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, home: asyncio.AbstractEventLoop, look: Callable[[], bool]
    ) -> None:
        self.loop = loop
        self._home = home
        #: Polled periodically. Returns whether calls still need monitoring.
        self._goes_on = look
        #: Whether monitoring has stopped. Later calls need a new instance.
        self.over = False
        #: For each call: its deadline, its timeout in seconds, the `committed` value to report if it times out here,
        #: and its future. That reference is weak, because a finished future holds its result or its error.
        self._calls: list[tuple[float, float, bool | None, weakref.ref[asyncio.Future[Any]]]] = []
        #: When the outstanding ping was sent to the home loop, or None.
        self._asked: float | None = None
        self._looked = loop.time()
        self._next_look = self._looked + _POLL_INTERVAL_S
        self._timer = loop.call_at(self._next_look, self._look)

    def limit(self, call: asyncio.Future[Any], seconds: float | None, committed: bool | None = None) -> None:
        """Fails `call` after `seconds` if the home loop is stalled at that point."""
        if seconds is None:
            return
        ends = self.loop.time() + seconds
        self._calls.append((ends, seconds, committed, weakref.ref(call)))
        if ends < self._next_look:
            self._look_at(ends)

    async def home_runs(self) -> bool:
        """Returns whether the home loop answers a ping."""
        sign: asyncio.Future[None] = self.loop.create_future()
        tell(self._home, tell, self.loop, resolve, sign)
        done, _ = await asyncio.wait([sign], timeout=_PING_TIMEOUT_S)
        return bool(done)

    def _look_at(self, when: float) -> None:
        self._timer.cancel()
        self._next_look = max(when, self._looked + _MIN_POLL_INTERVAL_S)
        self._timer = self.loop.call_at(self._next_look, self._look)

    def _look(self) -> None:
        if not self._goes_on():
            self.over = True
            return
        self._looked = now = self.loop.time()
        self._calls = calls = [call for call in self._calls if _is_pending(call[3]())]
        overdue = [call for call in calls if call[0] <= now]
        if overdue and self._asked is None:
            self._asked = now
            tell(self._home, self._sign)
        elif overdue and self._asked is not None and now - self._asked >= _PING_TIMEOUT_S:
            for _, seconds, committed, reference in overdue:
                if (future := reference()) is not None:
                    future.set_exception(stands_still(self._home, seconds, committed))
        ends = min((call[0] for call in calls if call[0] > now), default=now + _POLL_INTERVAL_S)
        self._look_at(min(ends, now + (_PING_TIMEOUT_S if overdue else _POLL_INTERVAL_S)))

    def _sign(self) -> None:
        """Answers the ping. Called on the home loop."""
        self._asked = None


class HomeLoopCall[T]:
    """A coroutine that runs on the home loop on behalf of a task on another event loop."""

    def __init__(self, work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop) -> None:
        #: Holds the coroutine until a thread of either event loop pops it. That thread must start it or close it.
        self._work = [work]
        self._task: asyncio.Task[T] | None = None
        self.answer: asyncio.Future[T] = loop.create_future()

    def _taken(self) -> Coroutine[Any, Any, T] | None:
        try:
            return self._work.pop()
        except IndexError:
            return None

    def begin(self) -> None:
        """Starts the coroutine. Called on the home loop."""
        work = self._taken()
        if work is not None:
            self._task = asyncio.get_running_loop().create_task(work)
            self._task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[T]) -> None:
        # If the task was cancelled by anything but its caller, its event loop has shut down, along with everything that
        # ran on it.
        error = gone(None) if task.cancelled() else task.exception()
        tell(self.answer.get_loop(), resolve, self.answer, task.result() if error is None else None, error)

    def give_up(self, home: asyncio.AbstractEventLoop) -> None:
        """Cancels the coroutine because its caller stopped waiting. Does nothing if it has finished. Thread-safe."""
        work = self._taken()
        if work is not None:
            work.close()
        elif self._task is None or not self._task.done():
            tell(home, self._cancel)

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def end(self, error: BaseException) -> None:
        """Fails the call with `error`, because the home loop is gone. Thread-safe."""
        work = self._taken()
        if work is not None:
            work.close()
        tell(self.answer.get_loop(), resolve, self.answer, None, error)


class OtherLoops:
    """The event loops that call the nodes and clients of one home loop."""

    def __init__(self, home: asyncio.AbstractEventLoop, look: Callable[[], bool]) -> None:
        self._home = home
        self._look = look
        self._loops: dict[asyncio.AbstractEventLoop, OtherLoop] = {}
        #: The coroutines they have submitted to the home loop.
        self._calls: set[HomeLoopCall[Any]] = set()
        self._over = False

    def watch(self, loop: asyncio.AbstractEventLoop) -> OtherLoop | None:
        """Starts monitoring calls from the running `loop`, by checking periodically whether the home loop is stalled
        or closed. Returns None if `loop` is the home loop.
        """
        if loop is self._home:
            return None
        known = self._loops.get(loop)
        if known is not None and not known.over:
            return known
        for other in list(self._loops):
            if other.is_closed():
                self._loops.pop(other, None)
        other_loop = self._loops[loop] = OtherLoop(loop, self._home, self._look)
        return other_loop

    async def run_at_home[T](self, work: Coroutine[Any, Any, T], seconds: float | None) -> T:
        """Runs `work` on the home loop, and returns its result or raises its exception.

        `work` must finish within `seconds` and must have no side effects.
        """
        loop = asyncio.get_running_loop()
        call = HomeLoopCall(work, loop)
        other = self.watch(loop)
        if not tell(self._home, call.begin):
            call.give_up(self._home)
            raise gone(False)
        self._calls.add(call)
        if self._over:
            self.end()
        if other is not None:
            other.limit(call.answer, seconds, False)
        try:
            return await call.answer
        finally:
            self._calls.discard(call)
            call.give_up(self._home)
            del call  # it holds the error, whose traceback holds this frame

    def are_waiting(self) -> bool:
        """Returns whether any call is still waiting for work submitted to the home loop."""
        return any(not call.answer.get_loop().is_closed() for call in list(self._calls))

    def end(self) -> None:
        """Fails all work submitted to the home loop, which will never run it."""
        self._over = True
        for call in list(self._calls):
            call.end(gone(None))
