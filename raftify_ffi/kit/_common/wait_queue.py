"""The wait of those who are far behind in a line."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from ..._model.watch import Watch

if TYPE_CHECKING:
    from ..._replicated.context import Moment

#: The number of places before its turn from which on somebody watches for it alone.
_NEAR: Final = 64


class Line(Protocol):
    """A part with lines, in which somebody waits for a turn."""

    @property
    def raft(self) -> Moment: ...

    def head(self, name: str, level: int, /) -> int: ...


def head_of(line: Line, name: str) -> int:
    """Returns the place of the first one in a line, for `head_moved`. It is 0 while nobody watches."""
    return 0 if line.raft._changed is None else line.head(name, 0)


def head_moved(line: Line, name: str, before: int) -> None:
    """Names the answers to `head` that are others than before. Of those that are rounded down to large steps, most stay
    the same."""
    for level in range((before ^ head_of(line, name)).bit_length()):
        line.raft._changes("head", name, level)


async def come_near(place: int, head: int, heads: Callable[[int], Watch[int]]) -> None:
    """Returns when the first one in a line stands near this place. `heads(level)` watches where the first one
    stands, rounded down to a multiple of 2 ** level.

    A command of the program's own class may change every answer, and the cluster asks itself each watched
    query after it. So only those who are near their turn watch for it. The others watch how far the line has
    come, which is the same query for many of them, and the more closely the nearer they are.
    """
    left = place - head
    while left > _NEAR:
        # It hears of the next step at the latest when it is the first one.
        level = left.bit_length() - 1
        watch = heads(level)
        while (left := place - await anext(watch)) >= 1 << level:
            pass
