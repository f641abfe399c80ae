"""What a node measures of its own calls, for its metrics: how long they take, and how many fail.

A measurement costs about as much as a turn of the event loop. So batches are measured, never single
entries, and of the proposals at most one in each millisecond.
"""

from __future__ import annotations

import asyncio
import threading
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from .._errors import RaftError

#: The upper bounds of the buckets in seconds. The library has the same ones for what it measures.
BOUNDS: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
)  # fmt: skip
#: The seconds between the beginnings of two measured proposals of one event loop.
_BETWEEN: Final = 0.001
_USUAL_FAILURES: Final = ("LeadershipLost", "NoLeader", "Overloaded", "RaftTimeout")


class Durations(NamedTuple):
    """The contents of a histogram."""

    #: The number of durations in each bucket, not cumulative. The last one is above all bounds.
    counts: Sequence[int]
    seconds: float
    bounds: Sequence[float] = BOUNDS


class Histogram:
    """A histogram of durations. Any thread may add to it."""

    __slots__ = ("_counts", "_lock", "_seconds")

    def __init__(self) -> None:
        # The thread that holds the lock may take it again: the handler of a signal may ask for the
        # metrics in the middle.
        self._lock = threading.RLock()
        self._counts = [0] * (len(BOUNDS) + 1)
        self._seconds = 0.0

    def observe(self, seconds: float) -> None:
        with self._lock:
            self._counts[bisect_left(BOUNDS, seconds)] += 1
            self._seconds += seconds

    def read(self) -> Durations:
        with self._lock:
            return Durations(tuple(self._counts), self._seconds)


class Measures:
    """The measurements of one node in this program."""

    def __init__(self) -> None:
        self.propose = Histogram()
        self.apply = Histogram()
        self._lock = threading.RLock()
        #: The usual ones begin with 0: Prometheus sees no rise in a series that begins with its first failure.
        self._failures = Counter(dict.fromkeys(_USUAL_FAILURES, 0))

    def failed(self, error: BaseException) -> None:
        """Counts a call that has failed. A command that is committed and was refused by the store has
        not."""
        if isinstance(error, RaftError) and not error.committed:
            with self._lock:
                self._failures[type(error).__name__] += 1

    def failures(self) -> Mapping[str, int]:
        """Returns the number of failed calls by the class of their errors."""
        with self._lock:
            return dict(self._failures)


class ProposeTimer:
    """Measures how long the proposals of one event loop take until their outcome is known."""

    __slots__ = ("_histogram", "_next")

    def __init__(self, histogram: Histogram) -> None:
        self._histogram = histogram
        self._next = 0.0

    def begin(self, future: asyncio.Future[Any]) -> None:
        """Called with the last future of each turn. Does nothing if one was measured just before."""
        now = time.monotonic()
        if now >= self._next:
            self._next = now + _BETWEEN
            future.add_done_callback(partial(self._end, now))

    def _end(self, begun: float, future: asyncio.Future[Any]) -> None:
        if not future.cancelled():
            self._histogram.observe(time.monotonic() - begun)
