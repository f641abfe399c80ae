"""`ClientThreads`: the path of every blocking call, from the caller's thread to the client's event loop."""

import asyncio
from collections.abc import Awaitable, Callable

from .._errors import InvalidArgument
from .._model.reentrancy import refuse_inside_store
from .._util.monkey_patching import in_notebook
from .endpoint import Endpoint
from .loop_thread import ProcessThreads, closed


class ClientThreads(ProcessThreads[Endpoint]):
    """The async client behind a blocking one, with its thread."""

    #: Whether the thread runs a node instead, which outlives the handles that are made from it.
    runs_node = False
    #: What async code should use instead.
    async_advice = (
        "`async with RaftServiceClient.connect(…) as client:` and await its calls, or pass allow_in_event_loop=True "
        "to connect_blocking() to block the loop anyway"
    )

    def __init__(self, make: Callable[[], Endpoint], allow_in_event_loop: bool) -> None:
        super().__init__(make)
        self._allow_in_event_loop = allow_in_event_loop
        self.is_closed = False

    def run[T](
        self,
        what: str,
        work: Callable[[Endpoint], Awaitable[T]],
        *,
        must_finish: bool = False,
        limit: float | None = None,
    ) -> T:
        """Runs `work` on the client's event loop, like `LoopThread.call`. `what` names the call in messages."""
        refuse_inside_store(what)
        # A notebook's cell blocks the event loop anyway.
        if asyncio._get_running_loop() is not None and not (self._allow_in_event_loop or in_notebook()):
            text = f"{what} would block the event loop that is running on this thread"
            raise InvalidArgument(f"{text}; in async code, use {self.async_advice}")
        if self.is_closed:
            raise closed(False)
        thread = self.here()
        if thread.is_current():
            raise InvalidArgument(f"{what} would deadlock on the client's own thread; call it from another thread")
        return thread.call(work, must_finish=must_finish, limit=limit)

    def close(self) -> None:
        """Closes the client, and waits for its thread to exit."""
        self.is_closed = True
        if (thread := self.existing()) is not None:
            thread.end()
            thread.join()
