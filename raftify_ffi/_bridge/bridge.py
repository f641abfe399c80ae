"""The bridge between an event loop and the native library.

Each event loop has one bridge. It owns one library queue and one runtime, shared by all nodes and clients on the loop.

Incoming: the queue wakes the event loop, and `_dispatch` passes each record to the caller awaiting it
(`completions.py`) or to the node or client it belongs to (`routing.py`).

Outgoing: `request` submits one request and awaits its completion. Proposals and reads are frequent, so they have their
own paths (`proposals.py`, `reads.py`). Calls from other event loops are monitored in `cross_loop.py`.

Invariants:

- Every record taken from the queue is stored in `records` before any is handled, so an exception loses none.
- The runtime and the queue are freed after everything that uses them.
- A node or client that will use the bridge calls `register` before any other code runs. Exactly one thread shuts the
  bridge down, on whichever comes first: the last user leaves, the event loop is found closed, or the process exits.
"""

import asyncio
import os
import warnings
from _thread import RLock
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

from .._errors import Closed, Forked, RaftError
from .._ffi.constants import EVENT_COMPLETION
from .._ffi.event_queue import Answer, Queue, Record
from .._ffi.node import NativeNode
from .._ffi.runtime import NativeRuntime
from .._util.threads import EXIT_TIMEOUT_S, in_thread, start_daemon, start_daemon_or_run
from .completions import TOKENS, Waiters
from .cross_loop import OtherLoop, OtherLoops, gone
from .routing import Source, Sources
lazy from .open_node import Opening


class Bridge:
    """Connects one event loop to the library."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_end: Callable[[], object] = lambda: None) -> None:
        self.loop = loop
        #: Called when the bridge stops accepting users. Later users need a new bridge.
        self._on_end = on_end
        self.closed = False
        self._forked = False
        self._pid = os.getpid()
        #: Guards `closed`. Reentrant, because a signal handler may find another closed event loop.
        self._ending = RLock()

        # Incoming records and their recipients.
        #: The records that have been taken from the queue, and not yet delivered.
        self.records: deque[Record] = deque()
        self.waiters = Waiters(loop)
        self.sources = Sources(loop)
        self._others = OtherLoops(loop, self._look)

        # Users of the bridge.
        #: Every node and client that has entered, including any that has no source number yet.
        self.users: set[Source] = set()
        #: Start calls in progress. Nothing they use is freed until they return.
        self._openings: set[Opening] = set()
        #: Strong references to this package's background tasks, so that they are not garbage collected.
        self._tasks: set[asyncio.Task[Any]] = set()

        self.runtime = NativeRuntime()
        self.queue = Queue(loop, self._on_readable)

    # ---- incoming records --------------------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        if self.closed or self._pid != os.getpid():
            return
        self.queue.take(self.records, self.waiters.pending)
        self._dispatch()

    def _dispatch(self) -> None:
        """Delivers the records to their recipients. After an exception such as Ctrl-C, the rest follow later."""
        records = self.records
        waiters = self.waiters
        try:
            while records:
                record = records.popleft()
                if record.kind == EVENT_COMPLETION and record.token != 0:
                    failure = None if record.status == 0 else partial(self.sources.failure, record)
                    # A query reply is the only completion that has a count.
                    result = Answer(record.data, record.index, record.term) if record.count else record.data
                    waiters.complete(record.token, result, failure)
                else:
                    self.sources.deliver(record)
        finally:
            if waiters.elsewhere:
                waiters.tell_others()
            if records:
                self.loop.call_soon(self._dispatch)

    # ---- outgoing requests -------------------------------------------------------------------------------------------

    async def request(
        self, submit: Callable[[int], None], seconds: float | None, withdraw: Callable[[list[int]], None] | None = None
    ) -> Any:
        """Submits one request to the library and returns its completion data, or the `Answer` for a query.

        `submit(token)` submits the request, and raises if it is rejected. `seconds` is the timeout that was passed to
        the library. `withdraw([token])` withdraws the request if the call is cancelled.
        """
        self.check()
        loop = asyncio.get_running_loop()
        other = self.watch(loop)
        future: asyncio.Future[Any] = loop.create_future()
        token = TOKENS.one()
        waiting = self.waiters.of(loop)
        waiting[token] = future

        try:
            submit(token)
        except BaseException as error:
            waiting.pop(token, None)
            if isinstance(error, RaftError):
                await asyncio.sleep(0)  # yield to other tasks first, as in `proposals.py`
            raise

        if other is not None:
            other.limit(future, seconds)
        try:
            return await future
        except asyncio.CancelledError:
            if withdraw is not None:
                with suppress(RaftError):  # the node or client has stopped, which also ends the request
                    withdraw([token])
            raise
        finally:
            del future  # it holds the error, whose traceback holds this frame

    def check(self) -> None:
        """Raises if the bridge is unusable: in a forked child, or after its event loop was closed.

        Called before every request, and before looking up the running loop, which does not run in a forked child.
        """
        if self._forked or self.loop.is_closed():
            self.refuse_in_child()
            self.reap()
            raise gone(False)

    def refuse_in_child(self) -> None:
        if self._forked:
            raise Forked("this handle belongs to the parent process; build a new node or client in the child")

    def home_is_gone(self) -> bool:
        """Returns whether the home loop is closed. If so, no more replies arrive, and all pending calls have been
        failed.
        """
        if not self.loop.is_closed():
            return False
        self.reap()
        return True

    def watch(self, loop: asyncio.AbstractEventLoop) -> OtherLoop | None:
        """Starts monitoring the calls from `loop`; see `OtherLoops.watch`."""
        return self._others.watch(loop)

    def _look(self) -> bool:
        """Returns whether calls from other event loops still need monitoring."""
        if self.loop.is_closed() and self.closed:
            self._others.end()  # work submitted after the last user left
        elif self.loop.is_closed():
            # This may take seconds, and must not block the calling event loop.
            start_daemon(self.reap, "raftify-call")
        return not self.closed or self._others.are_waiting()

    async def at_home[T](self, work: Coroutine[Any, Any, T], seconds: float | None = None) -> T:
        """Runs `work` on this bridge's event loop on behalf of another loop; see `OtherLoops.run_at_home`."""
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

    # ---- users -------------------------------------------------------------------------------------------------------

    def register(self, user: Source) -> None:
        """Registers a node or client as a user until it leaves. Call on the home loop, right after getting the
        bridge.
        """
        self.users.add(user)

    async def open(self, opening: Opening) -> NativeNode:
        """Starts a node on a worker thread."""
        self._openings = {other for other in self._openings if not other.is_over()} | {opening}
        try:
            native = await in_thread(opening.open)
        except asyncio.CancelledError:
            # The call keeps running, so it stays in `_openings`.
            opening.abandon()
            raise
        except BaseException:
            self._openings.discard(opening)
            raise
        self._openings.discard(opening)
        return native

    async def unregister(self, user: Source, left: Callable[[], None]) -> None:
        """Unregisters a node or client whose native handle has been freed. Called on the home loop.

        The last user shuts the bridge down. `left` is then called on a worker thread, even if the event loop has
        stopped in the meantime and this call never returns. Tasks woken by `left` run after the caller of this
        function, so an application that stops its event loop at that point leaves none of our tasks pending.
        """
        if self._was_last(user):
            await in_thread(lambda: self._free(None), left, is_essential=True)

    def unregister_soon(self, user: Source, left: Callable[[], None]) -> None:
        """Like `unregister`, for when the event loop may stop before a task could finish. Always calls `left`."""
        if self._was_last(user):
            start_daemon_or_run(lambda: self._free_and_tell(left), "raftify-call")
        else:
            left()

    def _was_last(self, user: Source) -> bool:
        """Removes `user` and returns whether it was the last one. If so, the caller must free the bridge."""
        self.users.discard(user)
        if self.users or not self._end_once():
            return False
        self.queue.unwatch()
        self._end_waiters()
        return True

    def _free_and_tell(self, left: Callable[[], None]) -> None:
        try:
            self._free(None)
        finally:
            left()

    # ---- shutdown ----------------------------------------------------------------------------------------------------

    def reap(self) -> None:
        """Closes the nodes and clients left open on a closed event loop, which can no longer apply their commands."""
        # Abandon the bridge before warning. If warnings are errors, the error is then raised only once, not for every
        # later caller.
        number = self.abandon()
        if number:
            warnings.warn(
                f"the event loop was closed while {number} raftify node(s) or client(s) still used it; call close() "
                "first",
                ResourceWarning,
                stacklevel=3,
            )

    def abandon(self) -> int | None:
        """Shuts everything down immediately, on this thread and without the event loop.

        Used at process exit, when threads can no longer be started, and when an event loop was closed with nodes still
        open. Returns the number of nodes and clients, or None if another thread is shutting the bridge down.
        """
        if not self._end_once():
            return None
        users = list(self.users)
        self.sources.detach_all()
        freed = [user.close_hard() for user in users]  # close all of them, even if one cannot be freed
        if self.loop.is_closed():
            self._end_waiters()
            self._others.end()
        if all(freed):
            self._free(EXIT_TIMEOUT_S)
        return len(users)

    def _end_once(self) -> bool:
        """Marks the bridge as closed. Returns True to exactly one caller, which must then shut it down."""
        with self._ending:
            if self.closed:
                return False
            self.closed = True
        self._on_end()
        return True

    def _end_waiters(self) -> None:
        self.waiters.end(lambda: Closed("the node or client was closed", committed=None))

    def _free(self, timeout: float | None) -> None:
        """Frees the runtime and the queue, after everything that used them.

        Blocks briefly, or until pending start calls return. If a thread is still inside the library after the timeout,
        both are leaked, because freeing them while in use is unsafe.
        """
        openings = list(self._openings)
        for opening in openings:
            opening.abandon()
        if all(opening.wait(timeout) for opening in openings):
            self.runtime.free()
            self.queue.free()

    def forked(self) -> None:
        """Called in a forked child. Does not touch the event loop or the queue."""
        self.closed = self._forked = True
        for user in list(self.users):
            user.forked()
