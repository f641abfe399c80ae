"""Shares a fixed number of threads among the callers of SQL queries (S46, queries under overload)."""

from __future__ import annotations

import asyncio
import math
import time

from ..._apply.query_queue import QueryQueue, QuerySkipped, Ticket
from ..._util.threads import resolve


class ThreadTurns:
    """A semaphore whose waiters are served in the order of a `QueryQueue`."""

    def __init__(self, threads: int) -> None:
        self._free = threads
        #: Each future receives whether its query got a thread.
        self._line: QueryQueue[asyncio.Future[bool]] = QueryQueue(lambda turn: not turn.done())

    def locked(self) -> bool:
        return not self._free

    async def acquire(self, ticket: Ticket) -> None:
        """Waits for a thread. Raises `QuerySkipped` if that takes longer than the ticket allows."""
        if self._free:
            self._free -= 1
            return

        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        self._line.drop_ended()
        self._line.put(ticket, turn)
        wait = ticket.start_by - time.monotonic()
        timer = loop.call_later(wait, resolve, turn, False) if wait < math.inf else None
        try:
            if not await turn:
                raise QuerySkipped
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():
                self.release(ticket, 0.0)
            raise
        finally:
            if timer is not None:
                timer.cancel()

    def release(self, ticket: Ticket, seconds: float) -> None:
        """Passes on a thread that a query has used for `seconds`."""
        self._line.charge(ticket, seconds)
        while self._line:
            [(_, turn)] = self._line.take(1, time.monotonic())
            if not turn.done():
                turn.set_result(True)
                return
        self._free += 1
