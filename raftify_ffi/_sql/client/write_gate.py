"""Keeps a client's own waiting writes from blocking the commit of its transaction.

A commit goes through the client's session, which holds a new command back while too many earlier ones are unanswered,
or while one that precedes a cancelled command is. So no command may wait in the session for a write lock that the same
client holds. The client therefore alternates between two kinds of writers, in arrival order:

- Plain writes wait for the lock in the session.
- Locking writers wait for it outside the session, with `BEGIN`, and use the session only once they hold it. These are
  transactions, and the first few writes behind one, which thereby keep their place ahead of other clients' writers.

A client with `session=True` sends `BEGIN` through its session too, so it admits one locking writer at a time.
"""

import threading
import time
from typing import Final

from ..._ffi.timeouts import remaining
from ..._util.latch import Latch
from ..errors import database_locked

#: Further writes wait in the client. Locking writers run one by one, while the leader batches plain writes.
_MAX_LOCKING_WRITERS: Final = 16


class WriteGate:
    """Admits writers of one kind at a time. It is thread-safe, because a client can be used on several event loops."""

    def __init__(self, begins_in_session: bool) -> None:
        self._begins_in_session = begins_in_session
        #: The interactive transactions that are open, or waiting to begin.
        self.transactions: set[object] = set()
        self._lock = threading.RLock()
        self._admitted = 0
        self._is_locking = False
        #: The waiting writers, and whether each is a locking one.
        self._queue: dict[Latch[None], bool] = {}

    @property
    def wants_locking_writes(self) -> bool:
        """Whether a single write should be a locking writer."""
        if not self.transactions or self._queue:
            return False
        return self._is_locking and self._admitted < _MAX_LOCKING_WRITERS

    @property
    def has_waiters(self) -> bool:
        """Whether any writers wait here, and so are unknown to the leader."""
        return bool(self._queue)

    def try_enter(self, is_locking: bool) -> bool:
        """Admits a writer unless it has to wait. An admitted writer must call `leave`."""
        with self._lock:
            if self._queue or not self._has_room(is_locking):
                return False
            self._admitted, self._is_locking = self._admitted + 1, is_locking
            return True

    async def enter(self, is_locking: bool, limit: float | None) -> float | None:
        """Waits until the writer is admitted, and returns the remaining seconds of `limit`."""
        started = time.monotonic()
        turn: Latch[None] = Latch()
        with self._lock:
            if self.try_enter(is_locking):
                return limit
            self._queue[turn] = is_locking
        try:
            await turn.wait(limit)
        except BaseException as error:
            with self._lock:
                if self._queue.pop(turn, None) is None:
                    self._admitted -= 1
                self._admit()
            if isinstance(error, TimeoutError):
                raise _still_locked() from None
            raise
        return remaining(limit, started)

    def leave(self) -> None:
        with self._lock:
            self._admitted -= 1
            self._admit()

    def _has_room(self, is_locking: bool) -> bool:
        return not self._admitted or (is_locking == self._is_locking and not (is_locking and self._begins_in_session))

    def _admit(self) -> None:
        while self._queue:
            turn, is_locking = next(iter(self._queue.items()))
            if not self._has_room(is_locking):
                return
            del self._queue[turn]
            self._admitted, self._is_locking = self._admitted + 1, is_locking
            turn.set(None)


def _still_locked() -> Exception:
    error = database_locked()
    error.retryable = True
    return error
