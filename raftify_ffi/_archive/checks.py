"""Asks the readers' catalog what can be restored. The archiver reports nothing else."""

from __future__ import annotations

import math
import time
from functools import partial
from typing import Final

from .._ffi.logs import raft_log
from .._util.threads import in_thread
from .catalog import Catalog
from .open_period import OpenPeriod

#: A check lists all chunks after the newest base if they fit in one request. Otherwise it lists the new ones, and the
#: rest only as often as this rate allows. That is once an hour for a day of chunks.
_CHUNKS_PER_REQUEST: Final = 1000
_RELISTED_CHUNKS_PER_S: Final = 24


class Checks:
    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._started_at = self._relisted_at = time.monotonic()
        #: A restore has every write that was acknowledged before this time. It starts as now, so the lag starts at 0.
        self.restorable_at = self._started_at
        #: The number of finished checks, and how many in a row have found objects missing.
        self.count = self.losses = 0

    async def check(self, current: OpenPeriod) -> None:
        """Compares the archive with what has been sent to it, and ends the period if they differ."""
        sent, base, known, now = current.sent, current.base, current.extent, time.monotonic()
        trusts_known = known.log_chunks > _CHUNKS_PER_REQUEST + (now - self._relisted_at) * _RELISTED_CHUNKS_PER_S
        extent = await in_thread(partial(self._catalog.extent, current.period, known, trusts_known=trusts_known))
        if not trusts_known:
            self._relisted_at = now
        if extent.is_broken or extent.last_index < sent.last_index or (base and extent.bases[-1:] < [base]):
            location = self._catalog.destination.location
            raft_log.warning("objects that the latest state needs are missing or truncated in %s", location)
            current.has_ended, self.restorable_at, self.losses = True, self._started_at, self.losses + 1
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
