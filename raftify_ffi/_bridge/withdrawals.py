"""Withdraws the commands of cancelled callers from the library, so that it stops retrying them."""

from __future__ import annotations

from _thread import RLock
from collections.abc import Callable
from typing import Any

Withdraw = Callable[[set[Any]], None]


class Withdrawals:
    """The cancelled callers that the library has not been told about yet.

    They are withdrawn in bulk, because finding their tokens takes a scan of all pending requests.
    Every outbox calls `flush` before it submits commands: a session can only keep a cancelled
    command from being applied after a later one if it learns of the cancellation first. The later
    command may come through another outbox, on another thread.
    """

    def __init__(self) -> None:
        self._pending: dict[Withdraw, set[Any]] = {}
        #: Held until the library has been told. Reentrant, because a signal handler or a finalizer
        #: may propose in the middle.
        self._lock = RLock()

    def add(self, withdraw: Withdraw, waiter: Any) -> None:
        """Queues a future or batch. `flush` calls `withdraw` once with all that were queued for it."""
        with self._lock:
            self._pending.setdefault(withdraw, set()).add(waiter)

    def flush(self) -> None:
        with self._lock:
            while self._pending:
                withdraw, waiters = self._pending.popitem()
                withdraw(waiters)
