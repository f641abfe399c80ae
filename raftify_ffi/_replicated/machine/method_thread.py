"""Lets the library pause its work in the middle of the application's method (S49, activations).

A plain function cannot yield, so the method gets a thread for the sake of its stack. That thread
and the event loop take turns, and never run at the same time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from queue import Empty, SimpleQueue
from typing import Final

from ..._apply.faults import LocalFault
from ..._apply.host_faults import host_fault_remedy
from ..._util.monkey_patching import uses_gevent
from ..._util.threads import start_daemon
from ..context import RUNNING
from .slices import Slices

#: How long a stopping node waits for an abandoned method to unwind.
_UNWIND_TIMEOUT_S: Final = 1.0
#: A method that gets no turn for this long unwinds, because the loop may be waiting for a lock that
#: it holds. If the loop was only slow, the node repeats the activation, with the same result.
TURN_TIMEOUT_S: Final = 10.0


class NeedsLoopThread(Exception):
    """The method has to be undone, and called again without a thread of its own."""


def allows_method_thread() -> bool:
    """gevent and asyncio's debug mode reject calls from another thread, even while they wait for it."""
    return not uses_gevent() and not asyncio.get_running_loop().get_debug()


class MethodThread:
    """One call of a function, in turns that end when it calls `RUNNING.pause` in a spent slice."""

    def __init__(self, function: Callable[[], None], slices: Slices) -> None:
        self._slices = slices
        self._loop = asyncio.get_running_loop()
        self._resumed: SimpleQueue[None] = SimpleQueue()
        #: Ends each turn, and says whether it was the last.
        self._paused: SimpleQueue[bool] = SimpleQueue()
        self._error: BaseException | None = None
        self._is_abandoned = False
        self.has_ended = False

        context = copy_context()
        with suppress(RuntimeError):  # as a context, it would make the exception below a fault of this node
            self._thread = start_daemon(lambda: context.run(self._run, function), "raftify-activation", awaited=False)
            return
        raise NeedsLoopThread("the process cannot start a thread")

    def run_turn(self) -> None:
        """Blocks until the function pauses or ends, and raises its exception."""
        try:
            self._resumed.put(None)
            self.has_ended = self._paused.get()
        except Exception as error:  # the function is still running, so nothing can be undone
            raise LocalFault(f"the activation was interrupted by {error!r}; restart the node") from error

        if not self.has_ended:
            return
        try:
            if self._is_abandoned:
                raise NeedsLoopThread("the event loop was blocked, perhaps by a lock that the method held")
            if self._error is None:
                return
            if host_fault_remedy(self._error):
                raise NeedsLoopThread(repr(self._error))
            raise self._error
        finally:
            self._error = None  # its traceback refers to this object

    def close(self) -> None:
        """Makes an unfinished function raise `CancelledError` where it pauses."""
        if not self.has_ended:
            self._is_abandoned = True
            self._resumed.put(None)
            self._thread.join(_UNWIND_TIMEOUT_S)

    def _run(self, function: Callable[[], None]) -> None:
        try:
            asyncio._set_running_loop(self._loop)
            RUNNING.pause = self._pause
            self._wait_for_turn()
            function()
        except BaseException as error:
            self._error = error
        finally:
            self._paused.put(True)

    def _pause(self) -> None:
        if self._is_abandoned:
            raise asyncio.CancelledError
        if self._slices.is_spent:
            self._paused.put(False)
            self._wait_for_turn()

    def _wait_for_turn(self) -> None:
        try:
            self._resumed.get(timeout=TURN_TIMEOUT_S)
        except Empty:
            self._is_abandoned = True
        if self._is_abandoned:
            raise asyncio.CancelledError
        self._slices.begin()  # on a busy machine, waking up can take a whole slice
