"""Shares a fixed number of threads among the callers of SQL queries (S46, queries under overload)."""

import asyncio
import time

from ..._apply.query_queue import QueryQueue
from ..._apply.query_ticket import Ticket


class ThreadTurns:
    """A semaphore whose waiters are served in the order of a `QueryQueue`."""

    def __init__(self, threads: int) -> None:
        self._free = threads
        self._queue: QueryQueue[asyncio.Future[None]] = QueryQueue(lambda turn: not turn.done())

    def locked(self) -> bool:
        return not self._free

    async def acquire(self, ticket: Ticket) -> None:
        """Waits for a thread. If that takes longer than the ticket allows, its issuer cancels the query's task."""
        if self._free:
            self._free -= 1
            return

        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queue.drop_ended()
        self._queue.put(ticket, [turn])
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():
                self.release(ticket, 0.0)
            raise

    def release(self, ticket: Ticket, seconds: float) -> None:
        """Passes on a thread that a query has used for `seconds`."""
        self._queue.charge(ticket, seconds)
        while self._queue:
            [(_, [turn])] = self._queue.take(1, time.monotonic())
            if not turn.done():
                turn.set_result(None)
                return
        self._free += 1
