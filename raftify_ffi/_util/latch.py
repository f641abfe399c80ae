"""A write-once value that tasks on any event loop can await.

The standard library has no equivalent. An `asyncio.Event` is bound to one event loop, and can only be set from its
thread. A `concurrent.futures.Future` can lose a callback if a signal handler sets it while the same thread is adding
that callback.
"""

import asyncio
from _thread import RLock
from contextlib import suppress

from .threads import resolve, tell


class Latch[T]:
    """A write-once value. `set` is thread-safe, and only the first call has an effect.

    The lock is reentrant, because a signal handler or finalizer may interrupt its holder. One such finalizer is the
    cleanup of a coroutine that was still waiting when its event loop was closed.
    """

    def __init__(self) -> None:
        self._lock = RLock()
        self._value: list[T] = []
        self._waiters: list[asyncio.Future[None]] = []

    def is_set(self) -> bool:
        return bool(self._value)

    def peek(self) -> T | None:
        """Returns the value, or None until it is set."""
        return self._value[0] if self._value else None

    def set(self, value: T) -> None:
        with self._lock:
            if self._value:
                return
            self._value.append(value)
            waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            tell(waiter.get_loop(), resolve, waiter)

    async def wait(self, seconds: float | None = None) -> T:
        """Waits for the value and returns it. Raises `TimeoutError` after `seconds`."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[None] = loop.create_future()
        with self._lock:
            # Register the waiter before checking the value. If `set` interrupts this thread in between, either it finds
            # the waiter or the check finds the value.
            self._waiters.append(waiter)
        try:
            if not self._value:
                with suppress(TimeoutError):  # another thread may have set the value meanwhile
                    async with asyncio.timeout(seconds):
                        await waiter
            if not self._value:
                raise TimeoutError
        finally:
            with self._lock:
                if waiter in self._waiters:
                    self._waiters.remove(waiter)
        return self._value[0]
