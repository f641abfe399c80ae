"""Rejects a large call while this node is short of memory.

Each buffer has its own limit, but a small node has no room for all of them together with a snapshot and a large call.
"""

from __future__ import annotations

from typing import Final

from .._capacity.host import memory_in_use
from .._capacity.plan import MemoryPlan
from .._errors import Refused
from .._model.sizes import DEFAULT_MAX_PROPOSAL_BYTES

#: A call that needs less memory is never rejected, so that locks and jobs keep working.
_LARGE_CALL_BYTES: Final = 8 << 20
#: A node receives two of its largest commands at a time, and copies each several times before it can reject it. So this
#: many times their size must always be free. `tests/faults/test_small_nodes.py` measures the figure.
_RESERVE_PER_COMMAND_BYTE: Final = 9
#: It follows the default, because a generous `max_proposal_size` would otherwise reserve all the memory.
_MAX_RESERVE_BYTES: Final = _RESERVE_PER_COMMAND_BYTE * DEFAULT_MAX_PROPOSAL_BYTES


def check_free_memory(what: str, needed: int, copies_bytes: int = 0) -> None:
    """Raises `Refused` unless the process can allocate that much now. Applying a command must never call this.

    `copies_bytes` is the part of `needed` that holds copies of a command. It may use one command's half of the reserve.
    """
    if needed < _LARGE_CALL_BYTES or (usage := memory_in_use()) is None:
        return
    used, limit = usage
    reserve = min(_RESERVE_PER_COMMAND_BYTE * MemoryPlan(limit).max_proposal_size, _MAX_RESERVE_BYTES)
    if used + needed + reserve - min(copies_bytes, reserve // 2) > limit:
        raise Refused(
            f"{what} needs about {needed:,} bytes of memory, but the node already uses {used:,}, keeps {reserve:,} free "
            f"for other calls, and the limit is {limit:,}; try again later, use smaller calls, or give the nodes more "
            "memory",
            code="raftify.low_memory",
            data={"limit": limit},
        )
