"""How the commands and queries of the library's parts state the memory that they need (`_capacity/admission.py`).

A command declares its cost, and the leader prices it before it is logged. The state may change before the command is
applied, so the cost is a bound that holds for every state, and the command keeps to it by working in steps. A command that
cannot do so declares its `result`, and its part asks for verdicts on all commands while that could be too large.

A query runs on one node and at one index. It reserves the memory for its result before it copies the stored data.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from ..._context.moment import RUNNING
from .methods import Command, Cost

#: A result is built, encoded, and decoded again to validate it. That takes this much for each item and each byte.
_ITEM_BYTES: Final = 450
_BYTES_PER_BYTE: Final = 4
#: A result whose size is not known in advance reserves its memory in steps of this size.
_RESERVATION_STEP_BYTES: Final = 1 << 19


def costs[C: Command[Any, Any, Any]](
    *,
    value_copies: int = 0,
    step_bytes: int = 0,
    growth: Callable[..., int] | None = None,
    result: Callable[..., int] | None = None,
) -> Callable[[C], C]:
    """Declares the `Cost` of a command. It also applies to a subclass's override."""

    def mark(command: C) -> C:
        command.cost = Cost(value_copies, step_bytes, growth, result)
        return command

    return mark


def heartbeat[C: Command[Any, Any, Any]](command: C) -> C:
    """Marks a command that only keeps something alive, and may be applied twice.

    An overloaded leader logs it first, and it costs read scopes no barrier (`_calls/call_marks.py`).
    """
    command.is_heartbeat = True
    return command


def reserve_result(what: str, items: int, size: int) -> None:
    """Waits until the running query may build a result of that many items and bytes. Raises `Refused` if this node
    cannot afford it. In a command it does nothing, because the outcome must be the same on every node.
    """
    if (reservation := RUNNING.reservation) is not None:
        reservation.grow_to(f"reading {what}", items * _ITEM_BYTES + size * _BYTES_PER_BYTE)


def collect_result[T](what: str, items: Iterable[T], size_of: Callable[[T], int]) -> list[T]:
    """Returns the items of a result whose size is not known in advance, and calls `reserve_result` as it grows."""
    found, size, reserved = list[T](), 0, 0
    for item in items:
        found.append(item)
        size += size_of(item)
        if (needed := len(found) * _ITEM_BYTES + size * _BYTES_PER_BYTE) >= reserved + _RESERVATION_STEP_BYTES:
            reserve_result(what, len(found), size)
            reserved = needed
    return found
