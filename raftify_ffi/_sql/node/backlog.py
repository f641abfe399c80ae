"""Keeps the queries that wait for a thread from blocking the transfers of large results.

The engine accepts a limited number of requests, from one connection and from all together. Waiting queries can take all
of those places while they wait for the memory of open cursors, so the requests that would finish these cursors never
arrive. Once a transfer has stalled, the node therefore sends most waiting queries back, and their clients retry them.
"""

import asyncio
import math
import time
from collections.abc import Callable
from typing import Final

from ..._apply.query_ticket import Ticket
from ..._errors import Refused
from ..._util.cancel_scope import CancelScope
from ..errors import NODE_BUSY
from .thread_turns import ThreadTurns

#: With the running ones, this is well below the 64 queries that the engine accepts from one connection.
_MAX_KEPT_QUERIES: Final = 16
#: A transfer has stalled if the request for its next batch has not arrived within this time.
_STALL_S: Final = 0.5
#: How long the backlog stays short after that.
_SHORT_BACKLOG_S: Final = 5.0


class Backlog:
    """The waiting queries whose clients can retry them."""

    def __init__(self, longest_pause: Callable[[], float]) -> None:
        """`longest_pause` returns the most seconds that any transfer has been waiting for its client."""
        self._longest_pause = longest_pause
        #: Oldest first.
        self._waiting: dict[CancelScope, None] = {}
        self._short_until = -math.inf
        self._timer: asyncio.TimerHandle | None = None

    async def acquire(self, threads: ThreadTurns, ticket: Ticket) -> None:
        """Waits for a thread, or raises a `Refused` with the code `NODE_BUSY`."""
        if len(self._waiting) >= _MAX_KEPT_QUERIES:
            if time.monotonic() < self._short_until:
                raise _busy()
            self._check_later()
        self._waiting[scope := CancelScope()] = None
        try:
            await threads.acquire(ticket)
        except asyncio.CancelledError:
            if scope.ends(asyncio.CancelledError):
                raise _busy() from None
            raise
        finally:
            del self._waiting[scope]

    def _check_later(self) -> None:
        self._timer = self._timer or asyncio.get_running_loop().call_later(_STALL_S / 2, self._check)

    def _check(self) -> None:
        self._timer, excess = None, list(self._waiting)[_MAX_KEPT_QUERIES:]
        if excess and self._longest_pause() >= _STALL_S:
            self._short_until = time.monotonic() + _SHORT_BACKLOG_S
            for scope in excess:
                scope.cancel("a transfer has stalled")
        elif excess:
            self._check_later()


def _busy() -> Refused:
    return Refused("the node is busy with large results; retry the query", code=NODE_BUSY)
