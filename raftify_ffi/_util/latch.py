"""A value that is set once. Tasks of any event loop can wait for it.

The standard library has nothing that does this. An `asyncio.Event` belongs to one event loop, and
may be set on its thread only. A `concurrent.futures.Future` can lose a callback if it is set by the
handler of a signal while the same thread adds that callback.
"""

from __future__ import annotations

import asyncio
import threading
from typing import Generic, TypeVar

from .threads import tell

T = TypeVar("T")


class Latch(Generic[T]):
    """A value that is set once. `set` may be called from any thread, and only the first call
    counts.

    The thread that holds the lock may take it again, because the handler of a signal or a finalizer
    may run in the middle. The end of a waiting coroutine is such a finalizer if its event loop was
    closed under it.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._value: list[T] = []
        self._waiters: list[asyncio.Future[None]] = []

    def is_set(self) -> bool:
        return bool(self._value)

    def set(self, value: T) -> None:
        with self._lock:
            if self._value:
                return
            self._value.append(value)
            waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            tell(waiter.get_loop(), _wake, waiter)

    async def wait(self, seconds: float | None = None) -> T:
        """Waits for the value and returns it. Raises `asyncio.TimeoutError` after so many seconds."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        with self._lock:
            # The waiter is added before the value is looked for. So if a `set` comes in between, on
            # this thread, either `set` finds the waiter or this finds the value.
            self._waiters.append(waiter)
        try:
            if not self._value:
                # `wait_for` is not used, because before Python 3.12 it may swallow a cancel.
                timer = None if seconds is None else loop.call_later(seconds, _wake, waiter)
                try:
                    await waiter
                finally:
                    if timer is not None:
                        timer.cancel()
            if not self._value:
                raise asyncio.TimeoutError
        finally:
            with self._lock:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
        return self._value[0]


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
