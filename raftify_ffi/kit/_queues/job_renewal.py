"""The holder's side of a job's lease, whose length can change.

Renewals that overlap can be applied in any order. So a longer TTL only counts for a renewal that is sent once those with
the earlier TTL have ended.
"""

import asyncio
import math
from collections.abc import Callable

from .._common.renewal import Renewal


class JobRenewal(Renewal):
    __slots__ = ("_in_flight", "_outdated", "_shortest_ttl")

    def __init__(self, ttl: float, send: Callable[[], object]) -> None:
        super().__init__(ttl, send)
        #: The shortest TTL that a renewal in flight may have.
        self._shortest_ttl = ttl
        #: The ends of the renewals with the current TTL, and of those with an earlier one.
        self._in_flight: list[asyncio.Future[None]] = []
        self._outdated: list[asyncio.Future[None]] = []

    def confirm(self, sent: float, certain_ttl: float = math.inf) -> None:
        super().confirm(sent, min(certain_ttl, self._shortest_ttl))

    def change_ttl(self, ttl: float) -> None:
        self._shortest_ttl = min(self._shortest_ttl, ttl)
        self._outdated, self._in_flight = self._outdated + self._in_flight, []
        super().change_ttl(ttl)

    def track(self, ended: asyncio.Future[None]) -> None:
        """Records that a renewal with the current TTL may be applied until `ended` is done."""
        self._in_flight = [*_pending(self._in_flight), ended]

    def outdated(self) -> list[asyncio.Future[None]]:
        """Returns the ends of the renewals that may still restore an earlier TTL."""
        self._outdated = _pending(self._outdated)
        return self._outdated

    def certain_ttl(self) -> float:
        """Returns the TTL that a renewal guarantees if it is sent now."""
        if not self.outdated():
            self._shortest_ttl = self.ttl
        return self._shortest_ttl


def _pending(futures: list[asyncio.Future[None]]) -> list[asyncio.Future[None]]:
    """Ignores the futures of an earlier event loop, which would never be done."""
    return [future for future in futures if not future.done() and future.get_loop() is asyncio.get_running_loop()]
