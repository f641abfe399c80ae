"""Tells holders promptly that an operator has broken their lease, however long its TTL is.

All clients watch the same query, which gives the index of the latest break. When it rises, they renew the leases that
were granted before it, and the renewal finds out which ones are gone. If the state is replaced, they renew them all.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ..._model.background import spawn
from .._common.part import PartProxy
from .._common.renewal import clock
from .._common.retry import until_closed
from .._common.tracker import StateTracker
from .state import Leases
lazy from .keeper import Claimed

#: Leases that are held for a shorter time cost no watch.
_WATCH_DELAY_S: Final = 0.25


class BreakWatch:
    """Watches for breaks while the client holds a lease. It is used on one event loop."""

    def __init__(self, leases: PartProxy, renew: Callable[[list[Claimed]], object]) -> None:
        self._tracker = StateTracker(leases)
        self._renew = renew
        self._granted: dict[str, Claimed] = {}
        self._latest = 0
        #: When the watch last saw a state that may lack earlier grants. Its first result counts as one.
        self._replaced_at: float | None = None
        self._watching: asyncio.TimerHandle | asyncio.Task[None] | None = None

    def add(self, claimed: Claimed) -> None:
        self._granted[claimed.owner] = claimed
        # The news of a break or a replacement may have overtaken that of the grant.
        if claimed.token < self._latest or claimed.renewal.attempted < (self._replaced_at or 0.0):
            self._renew([claimed])
        if self._watching is None:
            self._watching = asyncio.get_running_loop().call_later(_WATCH_DELAY_S, self._start)

    def discard(self, claimed: Claimed) -> None:
        self._granted.pop(claimed.owner, None)
        if not self._granted and self._watching is not None:
            self._watching.cancel()
            self._watching = None

    def _start(self) -> None:
        what = "the watch for broken leases"
        self._watching = spawn(what, until_closed(what, self._watch))

    async def _watch(self) -> None:
        async for index in self._tracker.watch(Leases.latest_break):
            if self._tracker.was_replaced or self._replaced_at is None:
                self._tracker.reset()
                self._replaced_at = clock()
                self._renew([*self._granted.values()])
            elif index > self._latest:
                self._renew([one for one in self._granted.values() if one.token < index])
            self._latest = index
