"""Calls that come from another event loop than the home loop. The home loop is the one on which the
node or client was started, and every answer arrives there.

The library keeps the deadlines, and says what is known when one has passed. But if the home loop
stands still, because nobody runs it or something on it blocks, no answer reaches the calling loop.
So the calling loop looks after its own calls. At a deadline it asks the home loop for a sign of
life. If none comes, the calling loop ends the call itself. If the home loop runs, the call waits
for the library's answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from .._errors import Closed, RaftTimeout
from .._util.threads import tell

T = TypeVar("T")

#: The seconds between two checks of a calling loop's calls, and of whether the home loop still
#: exists.
_LOOK: Final = 0.5
#: The least time between two checks, in seconds. Each check looks at all calls, and their deadlines
#: may lie close together.
_REST: Final = 0.02
#: The seconds that a home loop has for its sign of life.
_PATIENCE: Final = 0.25


def stands_still(home: asyncio.AbstractEventLoop, seconds: float, committed: bool | None) -> RaftTimeout:
    """Returns the error for a call that ended because its home loop stands still."""
    if home.is_running():
        why = "stands still: something on it blocks, as time.sleep() does; await it instead, or give it to asyncio.to_thread()"
    else:
        why = (
            "is not running, and everything is answered there: keep it running, or start and call on the same loop "
            "(with pytest-asyncio: the same loop_scope for a fixture and the tests that use it)"
        )
    text = f"no answer within {seconds:g} s: the event loop on which the node or client was started {why}"
    return RaftTimeout(text, committed=committed, retryable=home.is_running())


def gone(committed: bool | None) -> Closed:
    """Returns the error for a call whose home loop is closed."""
    return Closed(
        "its event loop was closed under it; build a new node or client on a loop that goes on", committed=committed
    )


class OtherLoop:
    """An event loop that calls nodes of another one. Everything but `_sign` runs on the calling
    loop."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, home: asyncio.AbstractEventLoop, look: Callable[[], bool]
    ) -> None:
        self.loop = loop
        self._home = home
        #: Returns whether there are still calls to look after. Called now and then.
        self._goes_on = look
        #: Whether the checks have ended. A later call needs a new object.
        self.over = False
        #: For each call: its deadline, its length in seconds, the value of `committed` if it ends
        #: here, and its future.
        self._calls: list[tuple[float, float, bool | None, asyncio.Future[Any]]] = []
        #: The time since when the home loop has owed a sign of life, or None.
        self._asked: float | None = None
        self._looked = loop.time()
        self._next_look = self._looked + _LOOK
        self._timer = loop.call_at(self._next_look, self._look)

    def limit(self, call: asyncio.Future[Any], seconds: float | None, committed: bool | None = None) -> None:
        """Ends a call of this event loop after so many seconds if the home loop stands still then."""
        if seconds is None:
            return
        ends = self.loop.time() + seconds
        self._calls.append((ends, seconds, committed, call))
        if ends < self._next_look:
            self._look_at(ends)

    async def home_runs(self) -> bool:
        """Returns whether the home loop gives a sign of life."""
        sign: asyncio.Future[None] = self.loop.create_future()
        tell(self._home, tell, self.loop, _resolve, sign, None)
        done, _ = await asyncio.wait([sign], timeout=_PATIENCE)
        return bool(done)

    def _look_at(self, when: float) -> None:
        self._timer.cancel()
        self._next_look = max(when, self._looked + _REST)
        self._timer = self.loop.call_at(self._next_look, self._look)

    def _look(self) -> None:
        if not self._goes_on():
            self.over = True
            return
        self._looked = now = self.loop.time()
        self._calls = calls = [call for call in self._calls if not call[3].done()]
        overdue = [call for call in calls if call[0] <= now]
        if overdue and self._asked is None:
            self._asked = now
            tell(self._home, self._sign)
        elif overdue and self._asked is not None and now - self._asked >= _PATIENCE:
            for _, seconds, committed, call in overdue:
                call.set_exception(stands_still(self._home, seconds, committed))
        ends = min((call[0] for call in calls if call[0] > now), default=now + _LOOK)
        self._look_at(min(ends, now + (_PATIENCE if overdue else _LOOK)))

    def _sign(self) -> None:
        """Gives the sign of life. Called on the home loop."""
        self._asked = None


class Errand(Generic[T]):
    """A coroutine that runs on the home loop on behalf of a task of another event loop."""

    def __init__(self, work: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop) -> None:
        #: The coroutine, until it is taken out. The thread that takes it, of either event loop, has
        #: to begin it or close it.
        self._work = [work]
        self._task: asyncio.Task[T] | None = None
        self.answer: asyncio.Future[T] = loop.create_future()

    def _taken(self) -> Coroutine[Any, Any, T] | None:
        try:
            return self._work.pop()
        except IndexError:
            return None

    def begin(self) -> None:
        """Begins the coroutine, on the home loop."""
        work = self._taken()
        if work is not None:
            self._task = asyncio.get_running_loop().create_task(work)
            self._task.add_done_callback(self._done)

    def _done(self, task: asyncio.Task[T]) -> None:
        # The coroutine was cancelled, but not by its caller. So its event loop has ended, with
        # everything that ran there.
        error = gone(None) if task.cancelled() else task.exception()
        loop = self.answer.get_loop()
        if error is not None:
            tell(loop, _fail, self.answer, error)
        else:
            tell(loop, _resolve, self.answer, task.result())

    def give_up(self, home: asyncio.AbstractEventLoop) -> None:
        """Gives the coroutine up because nobody waits for it any more. Does nothing if it has
        ended. May be called from any thread."""
        work = self._taken()
        if work is not None:
            work.close()
        elif self._task is None or not self._task.done():
            tell(home, self._cancel)

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def end(self, error: BaseException) -> None:
        """Ends the call with this error, because the home loop is gone. May be called from any
        thread."""
        work = self._taken()
        if work is not None:
            work.close()
        tell(self.answer.get_loop(), _fail, self.answer, error)


class OtherLoops:
    """The event loops that call the nodes and clients of one home loop."""

    def __init__(self, home: asyncio.AbstractEventLoop, look: Callable[[], bool]) -> None:
        self._home = home
        self._look = look
        self._loops: dict[asyncio.AbstractEventLoop, OtherLoop] = {}
        #: The work that they have run on the home loop.
        self._errands: set[Errand[Any]] = set()
        self._over = False

    def watch(self, loop: asyncio.AbstractEventLoop) -> OtherLoop | None:
        """Notes that calls of that running event loop wait for the home loop from now on, and looks
        now and then whether the home loop stands still or was closed under them. Returns None if it
        is the home loop itself."""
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

    async def run_at_home(self, work: Coroutine[Any, Any, T], seconds: float | None) -> T:
        """Runs `work` on the home loop and returns or raises what it does. `work` has to end after
        so many seconds and must not change anything."""
        loop = asyncio.get_running_loop()
        errand = Errand(work, loop)
        other = self.watch(loop)
        if not tell(self._home, errand.begin):
            errand.give_up(self._home)
            raise gone(False)
        self._errands.add(errand)
        if self._over:
            self.end()
        if other is not None:
            other.limit(errand.answer, seconds, False)
        try:
            return await errand.answer
        finally:
            self._errands.discard(errand)
            errand.give_up(self._home)

    def are_waiting(self) -> bool:
        """Returns whether a call still waits for work that was given to the home loop."""
        return any(not errand.answer.get_loop().is_closed() for errand in list(self._errands))

    def end(self) -> None:
        """Ends the work that was given to the home loop, because that will do nothing more."""
        self._over = True
        for errand in list(self._errands):
            errand.end(gone(None))


def _resolve(answer: asyncio.Future[Any], value: Any) -> None:
    if not answer.done():
        answer.set_result(value)


def _fail(answer: asyncio.Future[Any], error: BaseException) -> None:
    if not answer.done():
        answer.set_exception(error)
