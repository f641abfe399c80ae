"""Records that a call of this process to any cluster has ended, whatever its outcome.

Its caller may have learned of a write that the local node has not applied yet, so a read scope then takes a new barrier
(S40, local reads). Heartbeats and barriers teach the application nothing, and leave the mark alone.
"""

from __future__ import annotations

import math
import time
from contextvars import ContextVar
from typing import Final

#: The scopes that the current thread, task or greenlet has entered, innermost first. Some may have ended.
_SCOPES: Final[ContextVar[tuple[ReadScope, ...]]] = ContextVar("raftify_read_scopes", default=())


class LatestCall:
    """Each call leaves a new object as its mark. Unlike a counter, that needs no lock."""

    __slots__ = ("mark",)

    def __init__(self) -> None:
        self.ended()

    def ended(self) -> None:
        self.mark = object()


LATEST: Final = LatestCall()


# `ReadScope`: a stretch of code whose local queries may share a barrier (S40, local reads).


class ReadScope:
    """A context manager for one connection, or for all. It may end in another context than it began in, and it then
    also ends for the tasks that have inherited it."""

    def __init__(self, connection: object = None) -> None:
        self.connection = connection
        #: The `time.monotonic()` of its start, while it is open.
        self.began = math.inf

    def __enter__(self) -> None:
        _SCOPES.set((self, *(scope for scope in _SCOPES.get() if scope.began < math.inf)))
        self.began = time.monotonic()

    def __exit__(self, *_: object) -> None:
        self.connection, self.began = None, math.inf


def scope_began(connection: object) -> float:
    """Returns when the connection's innermost scope began, or infinity if it has none."""
    for scope in _SCOPES.get():
        if (scope.connection is None or scope.connection is connection) and scope.began < math.inf:
            return scope.began
    return math.inf
