"""An event loop on a background thread, for applications that have none. Their threads submit calls to it and wait for
the outcomes.

Invariants:
- Every call completes, even if the thread exits meanwhile. A caller registers its call before checking that calls are
  still accepted, and the thread stops accepting calls before checking which ones remain.
- Outcomes are only set on this thread.
- An interrupted caller schedules the cancellation before it continues, so the event loop handles that before any later
  call. A call that releases something continues instead (`must_finish`). Otherwise it would often not even start: under
  gevent, a timeout that expires while a greenlet computes interrupts the next call immediately.
- A forked child does not have the thread, and must not touch its objects, because the event loop shares its file
  descriptors with the parent.
"""

import _thread
import asyncio
import math
import os
import threading
import time
import weakref
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from .._bridge.registry import nodes_and_clients  # this also makes its exit handler run after ours
from .._errors import Closed, InvalidArgument, RaftTimeout
from .._util.cancel_scope import cancel_all
from .._util.latch import Latch
from .._util.monkey_patching import held_lock, own_thread
from .._util.process_hooks import at_exit
from .._util.threads import EXIT_TIMEOUT_S, Thread, start_daemon
from .connection import Connection
from .event_loop import EventLoop


class Closable(Protocol):
    async def close(self) -> None: ...


#: How many seconds pending calls have to finish after the close that ends them.
_CLOSE_GRACE_S: Final = 1.0
#: A signal that the system delivers to another thread does not wake the main thread, which must run its handler.
_SIGNAL_CHECK_INTERVAL_S: Final = 1.0

#: The threads that are still running. A forked child keeps its parent's entries here permanently, so that no finalizer
#: touches their event loops.
_living: set[LoopThread[Any]] = set()


class ThreadCall[T]:
    """A call that runs as a task, while another thread waits for it."""

    __slots__ = ("_end", "_error", "_given_up", "_is_over", "_limit", "_result", "_task")

    def __init__(self, limit: float | None = None) -> None:
        #: How many seconds the caller waits.
        self._limit = limit
        #: The lock that the caller waits for. It is held until there is an outcome.
        self._end = held_lock()
        self._is_over = self._given_up = False
        self._result: T
        self._error: BaseException | None = None
        self._task: asyncio.Task[None] | None = None

    # ---- on the caller's thread ------------------------------------------------------------------------

    def outcome(self) -> T:
        """Waits for the outcome, and returns or raises it. A signal handler, such as the one for Ctrl-C, may raise
        during the wait, and so may gevent for a timeout or a killed greenlet.
        """
        left = math.inf if self._limit is None else self._limit
        while not self._end.acquire(timeout=min(left, _SIGNAL_CHECK_INTERVAL_S)):
            left -= _SIGNAL_CHECK_INTERVAL_S
            if left <= 0:
                raise RaftTimeout(f"the event loop is blocked, and did not answer within {self._limit:g} s")
        error, self._error = self._error, None
        if error is None:
            return self._result
        try:
            raise error
        finally:
            del error  # its traceback holds this frame

    def give_up(self, loop: EventLoop) -> None:
        """Cancels the call, because its caller has stopped waiting. Does nothing if it has finished."""
        if not self._is_over:
            self._given_up = True
            loop.tell(self.cancel)

    def leave_waiting(self) -> None:
        """Makes the caller block forever."""
        self._is_over = True

    # ---- on the loop's thread --------------------------------------------------------------------------

    async def run[C: Closable](self, work: Callable[[C], Awaitable[T]], subject: C) -> None:
        # The task wakes the caller itself. A done callback would cost another iteration of the event loop.
        try:
            self._result = await work(subject)
        except asyncio.CancelledError:
            self.finish(closed(None))
        except BaseException as error:
            self.finish(error)
        else:
            self.finish(None)

    def finish(self, error: BaseException | None) -> None:
        """Wakes the caller, which raises the error if there is one. Does nothing if the call has finished."""
        if not self._is_over:
            self._error, self._is_over, self._task = error, True, None
            self._end.release()

    def when_done(self, callback: Callable[[ThreadCall[T]], object]) -> None:
        if self._task is None:
            callback(self)
        else:
            self._task.add_done_callback(lambda _: callback(self))

    def cancel(self) -> asyncio.Task[None] | None:
        """Cancels the call's task and returns it, unless the task has not been created or is the current one."""
        task = self._task
        if task is None or task is asyncio.current_task():
            return None
        task.cancel()
        task.add_done_callback(lambda _: self.finish(closed(None)))  # the task may not have started
        return task


def closed(committed: bool | None) -> Closed:
    return Closed("the client is closed", committed=committed)


def _explain_blocked_node(error: RaftTimeout) -> None:
    """Replaces the advice in a timeout if the caller has kept a node from running, as in a notebook."""
    loop = asyncio._get_running_loop()
    if loop is not None and not all(isinstance(one, Connection) for one in nodes_and_clients(loop)):
        error.args = (
            "the call timed out while it blocked this thread's event loop, on which a node runs; use "
            "`await raft.call(…)`, or start the node with Raft.build_blocking(…)",
        )


class LoopThread[C: Closable]:
    """A thread with an event loop, and the object that is used on it. The thread starts on the first call, and closes
    the object before it exits.
    """

    def __init__(self, subject: C, name: str = "raftify-client") -> None:
        self.subject = subject
        #: Awaited after `end`.
        self.close_subject: Callable[[C], Awaitable[None]] = lambda subject: subject.close()
        #: How many seconds process exit waits for the object to close.
        self.exit_timeout = EXIT_TIMEOUT_S
        self._name = name
        self._pid = os.getpid()
        #: Guards startup. It is reentrant, because a signal handler may make a call.
        self._starting = _thread.RLock()
        self._loop: EventLoop | None = None
        self._thread: Thread | None = None
        self._calls: set[ThreadCall[Any]] = set()
        self._takes_calls = True
        self._end_was_asked: Latch[None] = Latch()
        self._program_ends = False

    # ---- on the callers' threads -----------------------------------------------------------------------

    def call[T](self, work: Callable[[C], Awaitable[T]], *, must_finish: bool = False, limit: float | None = None) -> T:
        """Runs `work` with the object on the event loop, and returns its result or raises its error. If the caller is
        interrupted, the work is cancelled, or with `must_finish` continues in the background.

        After `limit` seconds, this raises `RaftTimeout` even if the event loop is blocked.
        """
        loop = self._loop or self.started_loop()
        call: ThreadCall[T] = ThreadCall(limit)
        try:
            self._calls.add(call)
            if self._program_ends and threading.current_thread().daemon:
                call.leave_waiting()
            elif not (self._takes_calls and loop.tell(self._begin, loop, call, work)):
                raise closed(False)
            return call.outcome()
        except RaftTimeout as error:
            _explain_blocked_node(error)
            raise
        finally:
            if must_finish:  # it stays registered, so that `cancel_others` finds it
                loop.tell(call.when_done, self._calls.discard)
            else:
                call.give_up(loop)
                self._calls.discard(call)

    def started_loop(self) -> EventLoop:
        """Returns the event loop, and starts the thread if necessary."""
        if self._loop is None:
            with self._starting:
                if self._loop is None:
                    loop = EventLoop()
                    try:
                        self._thread = start_daemon(partial(self._run, loop), self._name, real=True)
                    except RuntimeError:  # the system is out of threads
                        loop.close()
                        raise
                    _living.add(self)
                    self._loop = loop
        return self._loop

    def is_current(self) -> bool:
        """Returns whether the caller runs on this thread."""
        return self._thread is not None and self._thread is own_thread()

    def belongs_here(self) -> bool:
        """Returns whether the thread belongs to this process rather than to its parent."""
        return self._pid == os.getpid()

    def end(self) -> None:
        """Starts closing the object and stopping the thread. Thread-safe and idempotent."""
        if self.belongs_here():
            self._end_was_asked.set(None)

    def join(self, timeout: float | None = None) -> None:
        """Waits for the thread to exit after `end`."""
        if self._thread is not None:
            self._thread.join(timeout)

    def leave_daemons(self) -> None:
        """Makes calls from daemon threads block forever from now on. They are the only threads still running at process
        exit, and an error would make them print a traceback.
        """
        self._program_ends = True
        for call in list(self._calls):
            call.leave_waiting()

    def block_daemon_at_exit(self) -> None:
        """Blocks like a call after `leave_daemons`, for a caller that would otherwise raise an error of its own."""
        if self._program_ends and threading.current_thread().daemon:
            held_lock().acquire()

    def end_with_program(self) -> None:
        """Starts the shutdown at process exit."""
        self.leave_daemons()
        self.end()

    # ---- on its own thread -----------------------------------------------------------------------------

    async def cancel_others(self) -> None:
        """Cancels the calls that other threads are waiting for, and waits up to a second for them to finish."""
        if tasks := [task for call in list(self._calls) if (task := call.cancel()) is not None]:
            await asyncio.wait(tasks, timeout=_CLOSE_GRACE_S)

    def _begin[T](self, loop: EventLoop, call: ThreadCall[T], work: Callable[[C], Awaitable[T]]) -> None:
        if self._takes_calls and not call._given_up:
            call._task = loop.create_task(call.run(work, self.subject))

    def _run(self, loop: EventLoop) -> None:
        try:
            serving = loop.create_task(self._serve())
            while not serving.done():
                # asyncio ends the loop if a task raises one of these, as after `sys.exit()` in a command. No signal
                # handler runs on this thread, and the node needs the loop to stop and to report the reason.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_until_complete(serving)
            loop.run_until_complete(loop.shutdown_asyncgens())
        finally:
            self._takes_calls = False
            for call in list(self._calls):
                call.finish(closed(None))
            loop.close()
            _living.discard(self)

    async def _serve(self) -> None:
        await self._end_was_asked.wait()
        await self.close_subject(self.subject)
        self._takes_calls = False
        # Closing has ended whatever the calls were waiting for, so their tasks need only a few loop iterations.
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            _, late = await asyncio.wait(tasks, timeout=_CLOSE_GRACE_S)
            await cancel_all(late)


class ProcessThreads[C: Closable]:
    """One `LoopThread` for each process, so that a forked child gets a new object from `make`. Dropping this ends the
    thread."""

    def __init__(self, make: Callable[[], C]) -> None:
        self.make = make
        self._by_pid: dict[int, LoopThread[C]] = {}
        weakref.finalize(self, _end, self._by_pid).atexit = False

    def existing(self) -> LoopThread[C] | None:
        """Returns this process's thread, if it has one."""
        return self._by_pid.get(os.getpid())

    def here(self) -> LoopThread[C]:
        """Returns this process's thread, and creates it if necessary."""
        thread = self._by_pid.get(os.getpid())
        if thread is None:
            _refuse_eventlet()
            # If several threads race here, all use the `LoopThread` that is stored first. The others never start.
            thread = self._by_pid.setdefault(os.getpid(), LoopThread(self.make()))
        return thread


def _end(threads: dict[int, LoopThread[Any]]) -> None:
    if (thread := threads.get(os.getpid())) is not None:
        thread.end()


def _refuse_eventlet() -> None:
    """Raises `InvalidArgument` if eventlet has replaced Python's threads: the event loop needs a real one."""
    if str(getattr(_thread.start_new_thread, "__module__", "")).partition(".")[0] == "eventlet":
        raise InvalidArgument(
            "connect_blocking() requires real threads, but eventlet has monkey-patched them; use gevent or threads "
            "instead (gunicorn: --worker-class gevent or gthread)"
        )


def _at_exit() -> None:
    """Closes everything at process exit, gracefully if that is possible in time."""
    threads = [thread for thread in list(_living) if thread.belongs_here()]
    for thread in threads:
        thread.end_with_program()
    begun = time.monotonic()
    for thread in threads:
        thread.join(max(0.0, begun + thread.exit_timeout - time.monotonic()))


at_exit(_at_exit)
