"""`BlockingWatch`: iterates over a watch from threads that have no event loop."""

import asyncio
import os
import time
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Any, Final, Self

from .._errors import Closed, RaftTimeout
from .._ffi.durations import Duration
from .._ffi.timeouts import seconds
from .._util.threads import tell

#: Returned instead of a value once the watch is closed.
_END: Final = object()


class BlockingWatch[T](Iterator[T]):
    """An iterator that waits for the next result of a watch. It is thread-safe, and works as a context manager.

    After an exception, a timeout or Ctrl-C, it resumes after the last result. In a forked child it starts again.

    Example:
        ```python
        with client.watch(Accounts.total) as totals:
            print(totals.next(timeout="500ms"))
        ```
    """

    def __init__[S](
        self, run: Callable[[str, Callable[[S], Awaitable[Any]]], Any], begin: Callable[[S], AsyncIterator[T]]
    ) -> None:
        self._run: Callable[..., Any] = run
        self._reader: _Reader[Any] = _Reader(begin)
        weakref.finalize(self, self._reader.close).atexit = False

    def __next__(self) -> T:
        value: T = self._next(None)
        if value is _END:
            raise StopIteration
        return value

    def next(self, timeout: Duration | None = None) -> T:
        """Returns the next result, waiting for at most `timeout`. With 0, it returns only a result that has arrived.

        Raises:
            RaftTimeout: There was no new result in time. The request stays open, so a later call loses nothing.
            Closed: The watch or the client is closed.
        """
        value: T = self._next(seconds(timeout, None))
        if value is _END:
            raise Closed("the watch is closed")
        return value

    def _next(self, limit: float | None) -> Any:
        reader, begun = self._reader, time.monotonic()
        while not reader.is_closed:
            try:
                request = reader.answered().popleft()
            except IndexError:
                pass
            else:
                try:
                    return request.result()
                finally:
                    del request  # it holds the error, whose traceback holds this frame
            self._run("watch()", partial(reader.wait, begun, limit))
        return _END

    def close(self) -> None:
        """Ends the watch, and every `for` loop over it. Any thread or signal handler may call this, more than once."""
        self._reader.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Reader[S]:
    """The part of a `BlockingWatch` that runs on the client's event loop."""

    def __init__(self, begin: Callable[[S], AsyncIterator[Any]]) -> None:
        self._begin = begin
        self.is_closed = False
        #: By process id. A forked child must not touch or drop its parent's objects.
        self._values: dict[int, AsyncIterator[Any]] = {}
        #: The request for the next value. It outlives a timeout, or short timeouts would never see an answer.
        self._requests: dict[int, asyncio.Future[Any]] = {}
        self._answered: dict[int, deque[asyncio.Future[Any]]] = {}

    def answered(self) -> deque[asyncio.Future[Any]]:
        """Returns the finished requests. The caller's thread takes them out, so an interrupted wait loses no result."""
        return self._answered.setdefault(os.getpid(), deque())

    async def wait(self, begun: float, limit: float | None, subject: S) -> None:
        """Waits until a request has been answered or the watch is closed, for at most `limit` seconds after `begun`."""
        pid, answered = os.getpid(), self.answered()
        if pid not in self._values:
            self._values[pid] = self._begin(subject)
        while not answered:
            request = self._requests.get(pid)
            if request is None or request.cancelled():
                request = self._requests[pid] = asyncio.ensure_future(anext(self._values[pid]))
                request.add_done_callback(_ignore_error)
            if self.is_closed:  # checked after storing the request, so that this or `close` cancels it
                request.cancel()
                return
            if request.done():
                answered.append(self._requests.pop(pid))
                return
            try:
                await asyncio.wait([request], timeout=None if limit is None else begun + limit - time.monotonic())
            except asyncio.CancelledError:
                request.cancel()
                raise
            if not request.done():
                raise RaftTimeout(f"the watch had no new result within {limit:g} s", retryable=True)

    def close(self) -> None:
        self.is_closed = True
        if (request := self._requests.get(os.getpid())) is not None:
            tell(request.get_loop(), request.cancel)


def _ignore_error(request: asyncio.Future[Any]) -> None:
    """Keeps asyncio from logging an error that no later call collects."""
    if not request.cancelled():
        request.exception()
