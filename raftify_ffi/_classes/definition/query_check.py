"""Detects a query that changes the state, which would affect only one node."""

from collections.abc import Callable
from typing import Any, Final

from ..._ffi.logs import raft_log
from ..._values.types.table_types import TableBacked

#: The check costs more than most queries, so only the first calls of each are checked.
_MAX_CHECKED_CALLS: Final = 100
#: The types of fields that grow and shrink in place.
_RESIZABLE_TYPES: Final = frozenset((dict, list, set))


class QueryCheck:
    """Checks the first calls of one query."""

    def __init__(self, where: str) -> None:
        self._where = where
        self.calls_left = _MAX_CHECKED_CALLS

    def run(self, state: object, query: Callable[[], bytes]) -> bytes:
        """Runs the query, and logs an error if it has replaced or resized a field."""
        self.calls_left -= 1
        before = [(name, one, _size(one)) for name, one in list(vars(state).items())]
        answer = query()
        now = vars(state)
        if changed := [name for name, one, size in before if now.get(name) is not one or _size(one) != size]:
            self.calls_left = 0
            raft_log.error(
                "%s is a query, but it changed %s on this node only, so the nodes have diverged; mark it with @command",
                self._where, ", ".join(changed),
            )  # fmt: skip
        return answer


def _size(field: Any) -> int:
    """Returns the length of a field that is a collection, otherwise 0."""
    return len(field) if type(field) in _RESIZABLE_TYPES or isinstance(field, TableBacked) else 0
