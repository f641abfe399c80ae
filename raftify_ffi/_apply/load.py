"""Slows background work down while a node is busy with commands."""

from typing import Final

#: A node that applies more entries than this per second is busy.
BUSY_ENTRIES_PER_S: Final = 1000
#: How many times longer background work rests on a busy node.
BUSY_SLOWDOWN: Final = 10


class LoadMeter:
    """Measures the rate of entries between the slices of one background job."""

    def __init__(self) -> None:
        self._index, self._time = 0, -float("inf")

    def slowdown(self, index: int, now: float) -> int:
        """Returns the factor for the rest after a slice, given the applied index and the monotonic time."""
        is_busy = index - self._index > (now - self._time) * BUSY_ENTRIES_PER_S
        self._index, self._time = index, now
        return BUSY_SLOWDOWN if is_busy else 1
