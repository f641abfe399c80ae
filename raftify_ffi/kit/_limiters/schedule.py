"""The schedule of a rate limiter's waiters, which the state machine and the clients both evaluate.

Reserved permits are numbered consecutively, and a waiter's *ticket* is the number of its last permit. A ticket is due
one interval earlier than the newest ticket for each permit that lies between them and has not been cancelled.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Final

#: The cancelled permits `start + 1` to `end`.
Gap = tuple[int, int]

#: Bounds the size of a schedule. Permits that would need a further gap go unused instead.
_MAX_GAPS: Final = 1000


@dataclass(frozen=True)
class Schedule:
    """A wait queue at the time of its last revision: a cancellation, or a change of the rate or burst. New
    reservations leave it unchanged, so they wake no waiter."""

    #: The index of the entry that created the wait queue, and that of the revision.
    queue: int
    index: int
    rate: float
    #: The newest ticket at the revision, and the seconds from then until it is due.
    newest: int
    wait: float
    #: Sorted, and never adjacent.
    gaps: tuple[Gap, ...]


@dataclass(frozen=True)
class Reservation:
    """The reply to a request for permits."""

    #: The seconds until the permits are due. 0 if they were admitted immediately.
    wait: float
    #: 0 if nothing was reserved, because there is no wait or it is too long.
    ticket: int
    queue: int
    index: int


def permits_behind(newest: int, gaps: Sequence[Gap]) -> Callable[[int], int]:
    """Returns a function that counts the permits after a ticket that have not been cancelled."""
    cancelled = [0, *accumulate(end - start for start, end in gaps)]
    return lambda ticket: newest - ticket - (cancelled[-1] - cancelled[bisect_left(gaps, (ticket, 0))])


def add_gap(gaps: list[Gap], start: int, end: int) -> bool:
    """Adds a gap, and merges it with its neighbours. Returns False if it overlaps one, or if there are too many."""
    low = high = bisect_left(gaps, (start, 0))
    if (low and gaps[low - 1][1] > start) or (high < len(gaps) and gaps[high][0] < end):
        return False
    if low and gaps[low - 1][1] == start:
        low -= 1
        start = gaps[low][0]
    if high < len(gaps) and gaps[high][0] == end:
        end = gaps[high][1]
        high += 1
    if low == high and len(gaps) >= _MAX_GAPS:
        return False
    gaps[low:high] = [(start, end)]
    return True
