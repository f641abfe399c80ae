"""Records that a call of this process to any cluster has ended, whatever its outcome.

Its caller may have learned of a write that the local node has not applied yet, so a read scope then takes a new barrier
(S40, local reads). Heartbeats and barriers teach the application nothing, and leave the mark alone.
"""

from typing import Final


class LatestCall:
    """Each call leaves a new object as its mark. Unlike a counter, that needs no lock."""

    __slots__ = ("mark",)

    def __init__(self) -> None:
        self.ended()

    def ended(self) -> None:
        self.mark = object()


LATEST: Final = LatestCall()
