"""Tells holders promptly that an operator has broken their lease, however long its TTL is.

All clients watch the same query, which gives the index of the latest break. When it rises, they renew the leases that
were granted before it, and the renewal finds out which ones are gone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ..._errors import RaftError, Refused
from .._common.part import Place
from .._common.retry import log_failure
from .state import Leases

if TYPE_CHECKING:
    from .keeper import Claimed

#: Leases that are held for a shorter time cost no watch.
_WATCH_DELAY_S: Final = 0.25
#: The delay before asking again after a node of an older release has rejected the watch.
_RETRY_DELAY_S: Final = 5.0


class BreakWatch:
    """Watches for breaks while the client holds a lease. It is used on one event loop."""

    def __init__(self, leases: Place, renew: Callable[[list[Claimed]], object]) -> None:
        self._leases = leases
        self._renew = renew
        self._granted: dict[str, Claimed] = {}
        self._latest = 0
        self._watching: asyncio.TimerHandle | asyncio.Task[None] | None = None

    def add(self, claimed: Claimed) -> None:
        self._granted[claimed.owner] = claimed
        if claimed.token < self._latest:  # the news of the break has overtaken that of the grant
            self._renew([claimed])
        if self._watching is None:
            self._watching = asyncio.get_running_loop().call_later(_WATCH_DELAY_S, self._start)

    def discard(self, claimed: Claimed) -> None:
        self._granted.pop(claimed.owner, None)
        if not self._granted and self._watching is not None:
            self._watching.cancel()
            self._watching = None

    def _start(self) -> None:
        self._watching = asyncio.get_running_loop().create_task(self._watch())

    async def _watch(self) -> None:
        while True:
            try:
                async for index in self._leases.watch(Leases.latest_break):
                    if index > self._latest:
                        self._latest = index
                        self._renew([one for one in self._granted.values() if one.token < index])
            except RaftError as error:
                log_failure(error)  # the client is closed, or the node runs an older release; renewals still notice
                if not isinstance(error, Refused):
                    return
            await asyncio.sleep(_RETRY_DELAY_S)
