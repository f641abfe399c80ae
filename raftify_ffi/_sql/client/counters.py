"""`SessionCounters`: one connection's `changes()`, `total_changes()` and `last_insert_rowid()`.

Connections share the nodes' SQLite connections, so the client keeps these values. It sends them with `BEGIN`, and the
leader returns them with each result and each error. Other statements get them as constants in their SQL.
"""

import re
from dataclasses import dataclass
from typing import Final

from ..format import Counters
from ..tokens import TOKEN
from .results import Result

_CALL: Final = r"(changes|total_changes|last_insert_rowid)\s*\(\s*\)"
_CALL_OR_TOKEN: Final = re.compile(rf"{_CALL}|{TOKEN.pattern}", re.DOTALL | re.IGNORECASE)
_PINNED_CALL: Final = re.compile(rf"coalesce\(-?\d+, ({_CALL})\)", re.IGNORECASE)


@dataclass
class SessionCounters:
    changes: int = 0
    total_changes: int = 0
    last_row_id: int = 0
    #: Whether the open transaction has this `changes` on the leader, where it starts at 0.
    _leader_has_changes: bool = False
    #: The latest report in the open transaction.
    _reported: Counters | None = None

    def update(self, reported: Counters | None) -> None:
        if reported is not None and reported != self._reported:  # a repeated one would undo `reset_changes`
            self._reported = reported
            self.total_changes, self.last_row_id = reported.total_changes, reported.last_row_id
            if reported.changes is not None:
                self.changes, self._leader_has_changes = reported.changes, True

    def estimate(self, result: Result, runs: int) -> None:
        """Counts the runs of a DML statement whose leader reports no counters. That misses the work of triggers."""
        self.changes, self._leader_has_changes = result.rowcount if runs == 1 else min(result.rowcount, 1), True
        self.total_changes += result.rowcount
        if result.lastrowid is not None:
            self.last_row_id = result.lastrowid

    def reset_changes(self) -> None:
        """Counts DML that has failed without the leader's knowledge."""
        self.changes, self._leader_has_changes = 0, False

    def end_transaction(self) -> None:
        self._leader_has_changes, self._reported = False, None

    def pin(self, sql: str, *, is_query: bool) -> str:
        """Rewrites the calls for which a node would not return this connection's value."""
        lowered = sql.lower()
        if "changes" not in lowered and "last_insert_rowid" not in lowered:
            return sql
        values = {} if self._leader_has_changes else {"changes": self.changes}
        if is_query:
            values.update(total_changes=self.total_changes, last_insert_rowid=self.last_row_id)

        def pinned(token: re.Match[str]) -> str:
            value = values.get((token[1] or "").lower())
            return token[0] if value is None else f"coalesce({value}, {token[0]})"

        return _CALL_OR_TOKEN.sub(pinned, sql)


def unpinned(column: str) -> str:
    """Returns the name that a result column would have had without `SessionCounters.pin`."""
    return _PINNED_CALL.sub(r"\1", column)
