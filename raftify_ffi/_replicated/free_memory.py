"""Rejects a large call while this node is short of memory.

Each buffer has its own limit, but a small node has no room for all of them together with a snapshot and a large call.
"""

from __future__ import annotations

from typing import Final

from .._errors import Refused
from .._model.quota import memory_in_use

#: A call that needs less memory is never rejected, so that locks and jobs keep working.
_LARGE_CALL_BYTES: Final = 8 << 20
#: The memory that stays free for small calls, and for large ones that have been accepted or are still arriving.
_RESERVE_FRACTION: Final = 1 / 6
_MAX_RESERVE_BYTES: Final = 128 << 20


def check_free_memory(what: str, needed: int) -> None:
    """Raises `Refused` unless the process can allocate that much now. Applying a command must never call this."""
    if needed < _LARGE_CALL_BYTES or (usage := memory_in_use()) is None:
        return
    used, limit = usage
    if used + needed + min(limit * _RESERVE_FRACTION, _MAX_RESERVE_BYTES) > limit:
        raise Refused(
            f"{what} needs about {needed:,} bytes of memory, but the node already uses {used:,} and the limit is "
            f"{limit:,}; try again later, use smaller calls, or give the nodes more memory",
            code="raftify.low_memory",
            data={"limit": limit},
        )
