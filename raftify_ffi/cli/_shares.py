"""The table of how the nodes share out their memory and disk."""

from collections.abc import Sequence
from typing import Final

lazy from rich.table import Table

from .._model.quota import format_size
from . import _render
lazy from .._model.status import ShareStatus, Status

_NEARLY_FULL_FRACTION: Final = 0.8
#: These are full in normal operation: they are caches, or their limit is an estimate of their use.
_NORMALLY_FULL: Final = frozenset(("runtime", "log_cache", "cached_results", "histories", "snapshots"))


def shares_table(statuses: Sequence[Status], *, only_full: bool = False) -> Table | None:
    """Returns a row for each share of each node, or None if there are none."""
    rows = [
        [
            status.node_id,
            share.resource,
            f"  {share.name}" if share.within else share.name,
            f"{'-' if share.used is None else format_size(share.used)} / {format_size(share.limit)}",
        ]
        for status in sorted(statuses, key=lambda status: status.node_id)
        for share in sorted(status.shares, key=lambda share: share.resource != "memory")
        if not only_full or _is_nearly_full(share)
    ]
    columns = ("node", "resource", "nearly full share" if only_full else "share", "used / limit")
    return _render.table(None, columns, rows, narrow=True) if rows else None


def _is_nearly_full(share: ShareStatus) -> bool:
    return share.name not in _NORMALLY_FULL and (share.used or 0) > _NEARLY_FULL_FRACTION * share.limit
