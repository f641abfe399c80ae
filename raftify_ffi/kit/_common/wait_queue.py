"""Lets waiters far back in a wait queue share one watch until their turn is near."""

from collections.abc import Callable
from typing import Final, Protocol

from ..._model.watch import Watch
lazy from ..._context.moment import Moment

#: Within this many positions of the head, a waiter watches for its own turn.
_NEAR_HEAD_POSITIONS: Final = 64


class Line(Protocol):
    """A part that has wait queues."""

    @property
    def raft(self) -> Moment: ...

    def head(self, name: str, level: int, /) -> int: ...


def head_of(line: Line, name: str) -> int:
    """Returns the position of the head of a wait queue, for `head_moved`. It is 0 if there are no watchers."""
    return 0 if line.raft._changed is None else line.head(name, 0)


def head_moved(line: Line, name: str, before: int) -> None:
    """Marks the results of `head` that have changed. Most of the coarsely rounded ones stay the same."""
    for level in range((before ^ head_of(line, name)).bit_length()):
        line.raft._changes("head", name, level)


async def come_near(place: int, head: int, heads: Callable[[int], Watch[int]]) -> None:
    """Waits until the head of a wait queue is near `place`. `heads(level)` watches the position of the head, rounded
    down to a multiple of 2 ** level.

    A command of the application's own class may change any result, so the cluster reruns every watched query after it.
    To keep those queries few, only waiters near the head watch for their own turn. The others watch the position of the
    head, which is one query for many waiters, and use finer rounding as they get closer.
    """
    left = place - head
    while left > _NEAR_HEAD_POSITIONS:
        # The rounded position changes, at the latest, when this waiter reaches the head.
        level = left.bit_length() - 1
        watch = heads(level)
        while (left := place - await anext(watch)) >= 1 << level:
            pass
