"""Bounds the memory of the queries that return a whole collection, before they build their results.

A process builds one large result at a time. That costs no throughput, because such queries hold the GIL.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from typing import Final, TypeVar

from .._capacity.host import node_memory
from .._capacity.plan import MIN_WORK_BYTES, MemoryPlan
from .._errors import Refused
from .context import RUNNING
from .low_memory import check_free_memory

T = TypeVar("T")

#: A result is built, encoded, and decoded again to validate it. That takes this much for each item and each byte.
_ITEM_BYTES: Final = 450
_BYTES_PER_BYTE: Final = 4
#: A result that needs less memory does not wait for others.
_LARGE_RESULT_BYTES: Final = 4 << 20
#: An application's query can keep its turn indefinitely.
_MAX_WAIT_S: Final = 60

_turn = threading.Lock()


def _after_fork() -> None:
    global _turn
    _turn = threading.Lock()


os.register_at_fork(after_in_child=_after_fork)


def reserve_result(what: str, items: int, size: int) -> None:
    """Waits until the running query may build a result of that many items and bytes. Raises `Refused` if this node
    cannot afford it. In a command it does nothing, because the outcome must be the same on every node.
    """
    needed = items * _ITEM_BYTES + size * _BYTES_PER_BYTE
    if needed < _LARGE_RESULT_BYTES or not RUNNING.asks:
        return
    if needed > MIN_WORK_BYTES and needed > (limit := MemoryPlan(node_memory()).work):
        raise Refused(
            f"reading {what} in one call needs about {needed:,} bytes of memory, but the limit is {limit:,} on this "
            "node; read it in pages, or give the nodes more memory",
            code="raftify.too_large",
            data={"limit": limit},
        )
    if RUNNING.turn is None:
        if not _turn.acquire(timeout=_MAX_WAIT_S):
            raise Refused(
                f"reading {what} has waited for other large reads, and the limit is {_MAX_WAIT_S} s; try again, or read "
                "it in pages",
                code="raftify.given_up",
            )
        RUNNING.turn = _turn
    check_free_memory(f"reading {what}", needed)


def collect_result(what: str, items: Iterable[T], size_of: Callable[[T], int]) -> list[T]:
    """Returns the items of a result whose size is not known in advance, and calls `reserve_result` as it grows."""
    found, size, reserved = list[T](), 0, 0
    for item in items:
        found.append(item)
        size += size_of(item)
        if (needed := len(found) * _ITEM_BYTES + size * _BYTES_PER_BYTE) >= reserved + _LARGE_RESULT_BYTES:
            reserve_result(what, len(found), size)
            reserved = needed
    return found


def release_result() -> None:
    """Ends the turn of the running query, if it has one."""
    if (turn := RUNNING.turn) is not None:
        RUNNING.turn = None
        turn.release()
