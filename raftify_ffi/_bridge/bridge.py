"""The bridge between an event loop and the library. Each event loop has one, with one queue and one
runtime of the library, for all its nodes and clients.

What arrives: the queue wakes the event loop, and `_dispatch` gives each record to the caller that
waits for it (`completions.py`), or to the node or client that it is about (`routing.py`).

What is asked: `request` makes one request and awaits its completion. Proposals and reads, which are
many, have ways of their own (`proposals.py`, `reads.py`). Calls of other event loops are looked after
in `cross_loop.py`.

Invariants:
- All records that were taken from the queue are in `_records` before any of them is handled, so an
  exception loses none.
- Runtime and queue are freed after everything that uses them.
- A node or client that is going to use the bridge enters it before any other code runs. One thread
  ends the bridge, once: that of the last user to leave, the one that finds the event loop closed,
  or the exit of the program, whichever comes first.
"""

from __future__ import annotations

import asyncio
import os
import threading
import warnings
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from .._errors import Closed, Forked, RaftError
from .._ffi.event_queue import Answer, Queue, Record
from .._ffi.library import call, ffi, lib
from .._util.threads import EXIT_TIMEOUT, in_thread, start_daemon, start_daemon_or_run
from .completions import TOKENS, Waiters
from .cross_loop import OtherLoop, OtherLoops, gone
from .open_node import Opening
from .routing import Source, Sources

T = TypeVar("T")

_COMPLETION: Final[int] = lib.RAFTIFY_EVENT_COMPLETION


class Bridge:
    """The connection of one event loop to the library."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_end: Callable[[], object] = lambda: None) -> None:
        self.loop = loop
        #: Called when the bridge takes no more users. The next one needs a new bridge.
        self._on_end = on_end
        self.closed = False
        self._forked = False
        self._pid = os.getpid()
        #: Guards `closed`. The thread that holds the lock may take it again, because the handler of
        #: a signal may find another closed event loop.
        self._ending = threading.RLock()

        # What arrives, and who gets it.
        self._records: deque[Record] = deque()
        #: The number of dispatches so far. A turn of the event loop has one of them (two after an
        #: exception).
        self.turn = 0
        self.waiters = Waiters(loop)
        self.sources = Sources(loop)
        self._others = OtherLoops(loop, self._look)

        # Who uses the bridge.
        #: All nodes and clients that have entered, including those that have no number yet.
        self._users: set[Source] = set()
        #: The start calls under way. Nothing that they use is freed before they have returned.
        self._openings: set[Opening] = set()
        #: Background tasks of this package. They are kept here so that the garbage collector does
        #: not take them.
        self._tasks: set[asyncio.Task[Any]] = set()

        slot = ffi.new("raftify_runtime **")
        call(lib.raftify_runtime_new, slot)
        self.runtime = slot[0]
        self.queue = Queue(loop, self._on_readable)

    # ---- what arrives ------------------------------------------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        if self.closed or self._pid != os.getpid():
            return
        self.queue.take(self._records, self.waiters.pending)
        self._dispatch()

    def _dispatch(self) -> None:
        """Hands the records out to those who wait for them.

        A plain `apply` of the user's store may run in here (`Applier.put`). The applier handles
        what it raises. If that has to end the program, the remaining records are left for the next
        turn.
        """
        self.turn += 1
        records, waiters, sources = self._records, self.waiters, self.sources
        try:
            while records:
                record = records.popleft()
                token, index, term, data, source, kind, status, count, _ = record
                if kind == _COMPLETION and token != 0:
                    failure = None if status == 0 else partial(sources.failure, source, status, data)
                    # Of all completions only the answer to a query has a count.
                    waiters.complete(token, Answer(data, index, term) if count else data, failure)
                else:
                    sources.deliver(record)
        finally:
            waiters.tell_others()
            if records:
                self.loop.call_soon(self._dispatch)

    # ---- what is asked -----------------------------------------------------------------------------------------------------------------

    async def request(
        self, submit: Callable[[int], None], seconds: float | None, withdraw: Callable[[int], None] | None = None
    ) -> Any:
        """Makes one request to the library and returns the data of its completion, or the `Answer` to a
        query.

        `submit(token)` hands the request over, and raises if it is not accepted. `seconds` is the
        deadline that the library was given. `withdraw(token)` gives the request up if the call is
        cancelled.
        """
        self.check()
        loop = asyncio.get_running_loop()
        other = self.watch(loop)
        future: asyncio.Future[Any] = loop.create_future()
        token, waiting = TOKENS.one(), self.waiters.of(loop)
        waiting[token] = future
        try:
            submit(token)
        except BaseException as error:
            waiting.pop(token, None)
            if isinstance(error, RaftError):
                await asyncio.sleep(0)  # lets other tasks run first, as in `_outbox`
            raise
        if other is not None:
            other.limit(future, seconds)
        try:
            return await future
        except asyncio.CancelledError:
            if withdraw is not None:
                withdraw(token)
            raise

    def check(self) -> None:
        """Raises if the bridge cannot be used: in a forked child, or after its event loop was
        closed. Called before every request, and before anything asks for the running loop, which
        does not run in a forked child."""
        self.refuse_in_child()
        if self.home_is_gone():
            raise gone(False)

    def refuse_in_child(self) -> None:
        if self._forked:
            raise Forked("this handle belongs to the parent process; build a new node or client in the child")

    def home_is_gone(self) -> bool:
        """Returns whether the home loop was closed. Nothing comes back from the library then, and
        everything that waited for it has been ended."""
        if not self.loop.is_closed():
            return False
        self.reap()
        return True

    def watch(self, loop: asyncio.AbstractEventLoop) -> OtherLoop | None:
        """Looks after the calls of that event loop from now on; see `OtherLoops.watch`."""
        return self._others.watch(loop)

    def _look(self) -> bool:
        """Returns whether calls of other event loops still have to be looked after."""
        if self.loop.is_closed() and self.closed:
            self._others.end()  # work that came after the last user had left
        elif self.loop.is_closed():
            # This may take some seconds, which must not be taken from that event loop.
            start_daemon(self.reap, "raftify-call")
        return not self.closed or self._others.are_waiting()

    async def at_home(self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        """Runs `work` on this bridge's event loop, on behalf of another loop; see
        `OtherLoops.run_at_home`."""
        try:
            self.check()
        except BaseException:
            work.close()
            raise
        return await self._others.run_at_home(work, seconds)

    def keep(self, task: asyncio.Task[Any]) -> None:
        """Keeps a reference to a background task until it is done."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # ---- who uses it -------------------------------------------------------------------------------------------------------------------

    def enter(self, user: Source) -> None:
        """Notes that a node or client uses this bridge until it leaves. Called on the home loop,
        right after the bridge was asked for."""
        self._users.add(user)

    async def open(self, opening: Opening) -> Any:
        """Makes the call that starts a node, on a thread, and returns the pointer to the node."""
        self._openings = {other for other in self._openings if not other.is_over()} | {opening}
        try:
            raw = await in_thread(opening.open)
        except asyncio.CancelledError:
            # The call goes on, so it stays among the openings.
            opening.abandon()
            raise
        except BaseException:
            self._openings.discard(opening)
            raise
        self._openings.discard(opening)
        return raw

    async def leave(self, user: Source, left: Callable[[], None]) -> None:
        """Ends the use of this bridge by a node or client whose part in the library was freed.
        Called on the home loop.

        The last user takes the bridge down. `left` is called after that, on a thread, even if the
        event loop has ended meanwhile and this call never returns. Callers that `left` wakes up run
        after the caller of this function. So a program that ends its event loop then leaves none of
        our tasks on it.
        """
        if self._was_last(user):
            await in_thread(lambda: self._free(None), left)

    def let_go(self, user: Source, left: Callable[[], None]) -> None:
        """Does the same as `leave`, for places where the event loop may end before a task would.
        `left` is called in any case."""
        if self._was_last(user):
            start_daemon_or_run(lambda: self._free_and_tell(left), "raftify-call")
        else:
            left()

    def _was_last(self, user: Source) -> bool:
        """Returns whether that was the last user. The caller then has to free the bridge."""
        self._users.discard(user)
        if self._users or not self._end_once():
            return False
        self.queue.unwatch()
        self._end_waiters()
        return True

    def _free_and_tell(self, left: Callable[[], None]) -> None:
        try:
            self._free(None)
        finally:
            left()

    # ---- its end -----------------------------------------------------------------------------------------------------------------------

    def reap(self) -> None:
        """Closes the nodes and clients whose event loop was closed under them. Nobody could apply
        commands for them any more."""
        # The bridge is abandoned before the warning. Where warnings are errors, that one is raised
        # once, and not again for every later caller.
        number = self.abandon()
        if number:
            warnings.warn(
                f"the event loop of {number} raftify node(s) or client(s) was closed under them; call close() first",
                ResourceWarning,
                stacklevel=3,
            )

    def abandon(self) -> int | None:
        """Ends everything at once, from this thread and without the event loop. It is used at the
        exit of the program, when no thread can be started any more, and for an event loop that was
        closed under its nodes. Returns how many nodes and clients there were, or None if another
        thread ends the bridge."""
        if not self._end_once():
            return None
        users = list(self._users)
        self.sources.detach_all()
        freed = [user.close_hard() for user in users]  # each of them, even after one that could not be freed
        if self.loop.is_closed():
            self._end_waiters()
            self._others.end()
        if all(freed):
            self._free(EXIT_TIMEOUT)
        return len(users)

    def _end_once(self) -> bool:
        """Returns whether the caller has to end the bridge. This is true for one caller only."""
        with self._ending:
            if self.closed:
                return False
            self.closed = True
        self.queue.stop()
        self._on_end()
        return True

    def _end_waiters(self) -> None:
        self.waiters.end(lambda: Closed("the node or client was closed", committed=None))

    def _free(self, timeout: float | None) -> None:
        """Frees the runtime and the queue, after everything that used them. Blocks for a moment, or
        until a start call has returned. If a thread is still inside the library after the timeout,
        both are leaked, because they must not be freed under it."""
        openings = list(self._openings)
        for opening in openings:
            opening.abandon()
        if all(opening.wait(timeout) for opening in openings) and self.queue.end_thread():
            lib.raftify_runtime_free(self.runtime)
            self.queue.free()

    def forked(self) -> None:
        """Called in a forked child. Neither the event loop nor the queue is touched."""
        self.closed = self._forked = True
        for user in list(self._users):
            user.forked()
