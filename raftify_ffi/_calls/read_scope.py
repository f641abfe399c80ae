"""`ReadScope`: a stretch of code whose local queries may share a barrier (S40, local reads)."""

import math
import time
from contextvars import ContextVar
from typing import Final

#: The scopes that the current thread, task or greenlet has entered, innermost first. Some may have ended.
_SCOPES: Final[ContextVar[tuple[ReadScope, ...]]] = ContextVar("raftify_read_scopes", default=())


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
