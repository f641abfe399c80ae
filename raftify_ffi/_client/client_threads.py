"""`ClientThreads`: the path of every blocking call, from the caller's thread to the client's event loop."""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Awaitable, Callable
from typing import TypeVar

from .._errors import InvalidArgument
from .._model.reentrancy import refuse_inside_store
from .client import RaftServiceClient
from .loop_thread import ProcessThreads, closed

T = TypeVar("T")


class ClientThreads(ProcessThreads[RaftServiceClient]):
    """The async client behind a blocking one, with its thread."""

    def __init__(self, make: Callable[[], RaftServiceClient], allow_in_event_loop: bool) -> None:
        super().__init__(make)
        self._allow_in_event_loop = allow_in_event_loop
        self.is_closed = False

    def run(self, what: str, work: Callable[[RaftServiceClient], Awaitable[T]], *, must_finish: bool = False) -> T:
        """Runs `work` on the client's event loop, like `LoopThread.call`. `what` names the call in messages."""
        refuse_inside_store(what)
        if not self._allow_in_event_loop:
            _refuse_inside_loop(what)
        if self.is_closed:
            raise closed(False)
        thread = self.here()
        if self._allow_in_event_loop and thread.is_current():
            raise InvalidArgument(f"{what} would deadlock on the client's own thread; call it from another thread")
        return thread.call(work, must_finish=must_finish)

    def close(self) -> None:
        """Closes the client, and waits for its thread to exit."""
        self.is_closed = True
        if (thread := self.existing()) is not None:
            thread.end()
            thread.join()


def _refuse_inside_loop(what: str) -> None:
    """Raises `InvalidArgument` if an event loop is running on this thread, because the call would block it.

    In IPython and notebooks, a running cell blocks the event loop anyway, so calls are allowed there. IPython is
    detected by the names that it adds to the builtins while a cell runs.
    """
    if asyncio._get_running_loop() is not None and not hasattr(builtins, "get_ipython"):
        raise InvalidArgument(
            f"{what} would block the event loop that is running on this thread; in async code, use "
            "`async with RaftServiceClient.connect(…) as client:` and await its calls, or "
            "pass allow_in_event_loop=True to connect_blocking() to block the loop anyway"
        )
