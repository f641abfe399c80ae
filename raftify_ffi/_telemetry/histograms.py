"""Collects the latency and failure metrics of a node's calls.

A measurement costs about as much as one event loop iteration. So batches are timed rather than single entries, and
proposals are sampled at most once per millisecond.
"""

import asyncio
import threading
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from .._errors import RaftError

#: The upper bounds of the buckets, in seconds. The library's own histograms use the same bounds.
BUCKET_BOUNDS_S: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
)  # fmt: skip
#: The minimum interval between sampled proposals on one event loop, in seconds.
_SAMPLE_INTERVAL_S: Final = 0.001
_USUAL_FAILURES: Final = ("LeadershipLost", "NoLeader", "Overloaded", "OverloadTimeout", "RaftTimeout")


class Durations(NamedTuple):
    """The contents of a histogram."""

    #: The count in each bucket, not cumulative. The last bucket holds the durations above all bounds.
    counts: Sequence[int]
    seconds: float
    bounds: Sequence[float] = BUCKET_BOUNDS_S


class Histogram:
    """A thread-safe histogram of durations."""

    __slots__ = ("_counts", "_lock", "_seconds")

    def __init__(self) -> None:
        # Reentrant, because a signal handler may read the metrics in the middle of an update.
        self._lock = threading.RLock()
        self._counts = [0] * (len(BUCKET_BOUNDS_S) + 1)
        self._seconds = 0.0

    def observe(self, seconds: float) -> None:
        with self._lock:
            self._counts[bisect_left(BUCKET_BOUNDS_S, seconds)] += 1
            self._seconds += seconds

    def read(self) -> Durations:
        with self._lock:
            return Durations(tuple(self._counts), self._seconds)


class Measures:
    """The Python-side measurements of one node."""

    def __init__(self) -> None:
        self.propose = Histogram()
        self.apply = Histogram()
        self._lock = threading.RLock()
        #: Common errors start at 0, because Prometheus sees no increase in a series that appears with its first
        #: failure.
        self._failures = Counter(dict.fromkeys(_USUAL_FAILURES, 0))

    def failed(self, error: BaseException) -> None:
        """Counts a failed call. A command that was committed and then rejected by the store does not count."""
        if isinstance(error, RaftError) and not error.committed:
            with self._lock:
                self._failures[type(error).__name__] += 1

    def failures(self) -> Mapping[str, int]:
        """Returns the number of failed calls per error class."""
        with self._lock:
            return dict(self._failures)


class ProposeTimer:
    """Samples the latency of one event loop's proposals, up to the point when their outcome is known."""

    __slots__ = ("_histogram", "_next")

    def __init__(self, histogram: Histogram) -> None:
        self._histogram = histogram
        self._next = 0.0

    def begin(self, future: asyncio.Future[Any]) -> None:
        """Called with the last future of each loop iteration. Does nothing if the previous sample is too recent."""
        now = time.monotonic()
        if now >= self._next:
            self._next = now + _SAMPLE_INTERVAL_S
            future.add_done_callback(partial(self._end, now))

    def _end(self, begun: float, future: asyncio.Future[Any]) -> None:
        if not future.cancelled():
            self._histogram.observe(time.monotonic() - begun)
