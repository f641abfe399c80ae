"""Deletes the objects that no time within the retention period needs."""

import math
from collections.abc import Sequence
from itertools import takewhile

from .._ffi.logs import raft_log
from .catalog import Catalog
from .layout import Base, Period


def expire(catalog: Catalog, current: Period, now_us: int, keep_us: float) -> None:
    """Applies retention to the periods of one line of clusters. `current` is the one being written."""
    extents = [catalog.extent(period) for period in catalog.periods() if period.origin == current.origin]
    intact = [extent for extent in extents if extent.bases and not extent.is_broken]
    # Counting back from the newest archived time keeps the latest state, even if `now_us` is far ahead.
    cutoff_us = min(now_us, intact[-1].until_us if intact else 0) - keep_us
    # The state at the cutoff is in the last period that began before it, however long ago that period ended.
    needed = next((extent for extent in reversed(intact) if extent.bases[0].time_us <= cutoff_us), None)
    for extent in extents:
        period = extent.period
        if needed and period not in (current, needed.period) and extent.until_us <= min(cutoff_us, needed.until_us):
            _delete(catalog, period, extent.bases, math.inf)
            catalog.destination.delete(mark.key for mark in catalog.marks(period))
            continue
        catalog.destination.delete(mark.key for mark in catalog.marks(period)[:-1])
        old = [base for base in extent.bases if base.is_whole and base.time_us <= cutoff_us]
        # Another cluster's history may still be written by an archiver that keeps a longer period.
        if old and period.incarnation == current.incarnation:
            _delete(catalog, period, [base for base in extent.bases if base < old[-1]], old[-1].index)


def _delete(catalog: Catalog, period: Period, bases: Sequence[Base], before_index: float) -> None:
    """Deletes bases, and then the log before an index. The entry at that index stays, for the archiver to compare."""
    delete = catalog.destination.delete
    for base in bases:
        raft_log.info("deleting the expired base backup %s, and the log that needs it", base.key)
        delete([base.key])
    delete(chunk.key for chunk in takewhile(lambda chunk: chunk.last < before_index, catalog.chunks(period)))
    delete(skew.key for skew in takewhile(lambda skew: skew.last < before_index, catalog.skews(period)))
