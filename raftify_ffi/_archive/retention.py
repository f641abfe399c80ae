"""Deletes the objects that no time within the retention period needs."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from .catalog import Catalog, Extent
from .layout import Period


def expire(catalog: Catalog, extents: Sequence[Extent], current: Period, now_us: int, keep_us: float) -> None:
    """Applies retention to the periods of one line of clusters, oldest first. `current` is the one being written."""
    restorable = [extent for extent in extents if extent.bases]
    # Counting back from the newest archived time keeps the latest state, even if `now_us` is far ahead.
    cutoff_us = min(now_us, restorable[-1].until_us if restorable else 0) - keep_us
    delete = catalog.destination.delete
    for extent in extents:
        period = extent.period
        if extent.until_us < cutoff_us and period != current:
            delete(base.key for base in extent.bases)
            delete(chunk.key for chunk in catalog.chunks(period))
            delete(mark.key for mark in catalog.marks(period))
            continue
        delete(mark.key for mark in catalog.marks(period)[:-1])
        old = [base for base in extent.bases if base.time_us <= cutoff_us]
        # Another history may still be written by an archiver that keeps a longer period.
        if old and period.incarnation == current.incarnation:
            delete(base.key for base in old[:-1])
            _delete_log_through(catalog, period, old[-1].index)


def _delete_log_through(catalog: Catalog, period: Period, index: int) -> None:
    chunks = takewhile(lambda chunk: chunk.last <= index, catalog.chunks(period))
    catalog.destination.delete(chunk.key for chunk in chunks)
