"""Asks the readers' catalog what can be restored. The archiver reports nothing else."""

import asyncio
import math
import time
from functools import partial
from typing import Final

from .._ffi.logs import raft_log
from .._util.threads import in_thread
from .catalog import Catalog, Extent
from .layout import Base
from .open_period import OpenPeriod

#: A check lists all chunks after the newest base if they fit in one request. Otherwise it lists the
#: new ones, and the rest only as often as this rate allows. That is once an hour for a day of chunks.
_CHUNKS_PER_REQUEST: Final = 1000
_RELISTED_CHUNKS_PER_S: Final = 24

#: Some stores list a new object only after a delay. Beyond this one, the object counts as lost.
_MAX_LISTING_LAG_S: Final = 60.0
_LISTING_POLL_INTERVAL_S: Final = 0.25


class Checks:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._started_at = self._relisted_at = time.monotonic()
        #: A restore has every write that was acknowledged before this time. The lag starts at 0.
        self.restorable_at = self._started_at
        #: The number of finished checks, and how many in a row have found objects missing.
        self.count = self.losses = 0

    async def check(self, current: OpenPeriod) -> None:
        """Compares the archive with what has been sent to it, and ends the period if they differ."""
        sent = current.sent
        base = current.base
        extent = await self._find(current, sent.last_index, base)

        if extent is None:
            location = self._catalog.destination.location
            raft_log.warning("objects that the latest state needs are missing or truncated in %s", location)
            current.has_ended = True
            self.restorable_at = self._started_at
            self.losses += 1
        elif await in_thread(partial(self._catalog.has_later_period, current.period)):
            current.has_ended = True  # another archiver has begun it
        else:
            current.extent = extent
            if base and current.base:
                current.base = max(current.base, extent.bases[-1])
            if base and sent.at > -math.inf:
                current.restorable_at = self.restorable_at = sent.at
                self.losses = 0
        self.count += 1

    async def _find(self, current: OpenPeriod, last_index: int, base: Base | None) -> Extent | None:
        """Returns the period's extent, or None if it lacks `base` or entries up to `last_index`."""
        known = current.extent
        new_keys = [key for last, key in current.recent_chunks if last > known.last_index]
        now = time.monotonic()
        budget = _CHUNKS_PER_REQUEST + (now - self._relisted_at) * _RELISTED_CHUNKS_PER_S
        trusts_known = known.log_chunks > budget
        list_extent = partial(self._catalog.extent, current.period, known, trusts_known=trusts_known)

        extent = await in_thread(list_extent)
        if not trusts_known:
            self._relisted_at = now
        if _is_complete(extent, last_index, base):
            return extent

        await self._wait_until_listed([*new_keys, base.key] if base else new_keys)
        # Uploads have continued meanwhile, and those may appear in any order.
        through = max(last_index, known.last_index, base.index if base else 0)
        extent = await in_thread(partial(list_extent, through=through))
        return extent if _is_complete(extent, last_index, base) else None

    async def _wait_until_listed(self, keys: list[str]) -> None:
        """Waits for the objects that can be read, but are not in listings yet."""
        deadline = time.monotonic() + _MAX_LISTING_LAG_S
        for key in keys:
            while await in_thread(partial(self._catalog.is_unlisted, key)):
                if time.monotonic() >= deadline:
                    return
                await asyncio.sleep(_LISTING_POLL_INTERVAL_S)


def _is_complete(extent: Extent, last_index: int, base: Base | None) -> bool:
    has_base = base is None or extent.bases[-1:] >= [base]
    return has_base and extent.last_index >= last_index and not extent.is_broken
