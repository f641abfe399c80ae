"""Authorizers that restrict what SQL may do in commands and queries. SQLite calls them when it prepares a statement,
for everything that the statement and its triggers would access."""

from __future__ import annotations

import re
import sqlite3
from typing import Final

from ..._errors import Refused

#: The library's own table in the database.
PLACE: Final = "_raftify"

# SQLite's action codes. Some Python releases do not define all of them.
_CREATE_VTABLE: Final = 29
_DELETE, _INSERT, _UPDATE, _READ, _PRAGMA = 9, 18, 23, 20, 19
_SELECT, _FUNCTION, _RECURSIVE = 21, 31, 33
#: The actions that create or alter a table, a trigger or a view.
_DEFINES: Final = (2, 7, 8, 26, _CREATE_VTABLE)
_CHANGES: Final = (_DELETE, _INSERT, _UPDATE)
#: The actions that leave the schema and the planner's statistics alone. Any other counts as a schema change.
_KEEPS_SCHEMA: Final = frozenset((*_CHANGES, _READ, _PRAGMA, _SELECT, _FUNCTION, _RECURSIVE))

_TEMPORARY: Final = "temporary things are there for one connection alone; use an ordinary table, or WITH"
_ATTACH: Final = "a file beside the database is there on one node alone"
_TRANSACTION: Final = (
    "every command is one transaction; give all of its statements at once: transaction([(sql, parameters), …])"
)
#: The actions that no command may take, and the reasons.
_REFUSED: Final = {
    **dict.fromkeys((3, 4, 5, 6, 12, 13, 14, 15), _TEMPORARY),
    **dict.fromkeys((24, 25), _ATTACH),
    **dict.fromkeys((22, 32), _TRANSACTION),
}
#: The other actions that a command may take: creating, altering and dropping tables, indexes, triggers and views, and
#: reading, calling functions and recursing.
_ALLOWED: Final = frozenset((1, 2, 7, 8, 9, 10, 11, 16, 17, 18, 20, 21, 23, 26, 27, 28, 29, 30, 31, 33))

#: The modules of virtual tables that keep their state in the database.
_MODULES: Final = frozenset(("fts3", "fts4", "fts5", "fts5vocab", "rtree", "rtree_i32"))
#: The tables that expose the layout of this node's file, or the history of its connection.
_OF_THE_FILE: Final = re.compile(r"dbstat|sqlite_dbpage|sqlite_stmt|bytecode|tables_used|pragma_\w+", re.IGNORECASE)
#: The tables in which SQLite keeps the last row ids and its statistics. A bad value there makes nodes stop or diverge.
_OF_SQLITE: Final = re.compile(r"sqlite_(?:sequence|stat\d)", re.IGNORECASE)
#: Each comment can match in only one way. Otherwise matching would take exponential time in the number of comments.
_CHANGING_WORD: Final = re.compile(
    r"(?:\s|;|--[^\n]*\n|/\*(?:[^*]|\*(?!/))*\*/)*(?:INSERT|UPDATE|DELETE|REPLACE|WITH)\b", re.IGNORECASE
)

#: The read-only pragmas that a query may use.
_ASKING: Final = re.compile(
    r"compile_options|data(?:_version|base_list)|foreign_key_(?:check|list)|freelist_count|function_list|"
    r"index_(?:info|list|xinfo)|integrity_check|module_list|page_(?:count|size)|quick_check|schema_version|"
    r"table_(?:info|list|xinfo)|user_version",
    re.IGNORECASE,
)


#: The number of statements whose writes are remembered. It must exceed the size of `sqlite3`'s statement cache, because
#: SQLite reports a statement's tables only when it prepares it.
_KEPT: Final = 1024


class Writes:
    """The rows that a statement inserts or updates."""

    __slots__ = ("is_plain_insert", "questions", "rows")

    def __init__(self) -> None:
        #: (table, updated column or None for an insert, whether a trigger or a view does it)
        self.rows: set[tuple[str, str | None, bool]] = set()
        #: Whether it inserts into one table, and does nothing else.
        self.is_plain_insert = False
        #: The queries that `row_ids.py` runs after the statement. None if not computed yet, or invalidated.
        self.questions: tuple[str, ...] | None = None

    def add(self, table: str, column: str | None, inner: bool) -> None:
        self.rows.add((table, column, inner))
        self.is_plain_insert = self.rows == {(table, None, False)}
        self.questions = None


class CommandRules:
    """The rules for the connection that runs commands."""

    def __init__(self, db: sqlite3.Connection) -> None:
        #: The running statement. None during the library's own statements, which are unrestricted.
        self.sql: str | None = None
        #: Why the last statement was rejected, or an empty string.
        self.refused = ""
        #: The writes of each statement by its SQL, with the most recently run last.
        self.writes: dict[str, Writes] = {}
        #: The library format of the command that runs.
        self.format = 1
        #: Whether a statement may have changed the schema since it was last read, even if it was rolled back.
        self.changes_schema = False
        #: Whether such a statement has created or altered a table, a trigger or a view.
        self.defines = False
        db.set_authorizer(self._authorize)

    def start(self, sql: str) -> None:
        """Notes that a statement is about to run. Its writes are kept for as long as it may stay prepared."""
        self.sql = sql
        if (writes := self.writes.pop(sql, None)) is not None:
            self.writes[sql] = writes

    def _authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, inner: str | None
    ) -> int:
        if self.sql is None:
            return sqlite3.SQLITE_OK
        if reason := self._reason(action, first or "", second or ""):
            self.refused = reason
            return sqlite3.SQLITE_DENY
        if action in _DEFINES:
            if database == "temp" and self.format >= 2:  # CREATE TABLE temp.x
                self.refused = _TEMPORARY
                return sqlite3.SQLITE_DENY
            self.defines = True
        if action not in _KEEPS_SCHEMA:
            self.changes_schema = True
        if action in (_INSERT, _UPDATE) and not (first or "").startswith("sqlite_"):
            writes = self.writes.get(self.sql)
            if writes is None:
                writes = self.writes[self.sql] = Writes()
                if len(self.writes) > _KEPT:
                    del self.writes[next(iter(self.writes))]
            writes.add(first or "", second if action == _UPDATE else None, inner is not None)
        return sqlite3.SQLITE_OK

    def _reason(self, action: int, first: str, second: str) -> str:
        if action == _PRAGMA:
            # Full-text search tables read these two internally.
            asked = first.lower() in ("page_size", "data_version") and not second
            return "" if asked else f"PRAGMA {first} changes this node alone"
        if action not in _ALLOWED:
            return _REFUSED.get(action, f"SQLite's action {action} is not known to be the same on every node")
        if PLACE in (first.lower(), second.lower()):
            return f"the table {PLACE} belongs to the library"
        if action == _CREATE_VTABLE and second.lower() not in _MODULES:
            return f"tables of {second} are not known to be the same on every node"
        if action == _READ and _OF_THE_FILE.fullmatch(first):
            return f"{first} differs between nodes"
        if action in _CHANGES and _OF_SQLITE.fullmatch(first) and _CHANGING_WORD.match(self.sql or ""):
            return f"{first} is changed by SQLite alone"
        return ""


class QueryRules:
    """The rules for a connection that answers queries.

    Writes are blocked by `query_only` instead. Virtual tables, such as those for full-text search, request write access
    when SQLite opens them, without ever writing.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._refused: Refused | None = None
        db.set_authorizer(self._authorize)

    def taken(self) -> Refused | None:
        """Returns and clears the error that rejected the last statement, if any."""
        refused, self._refused = self._refused, None
        return refused

    def _authorize(self, action: int, first: str | None, *_: str | None) -> int:
        reason = _REFUSED.get(action)
        if action == _PRAGMA and not _ASKING.fullmatch(first or ""):
            reason = f"PRAGMA {first} is none that a query may ask"
        if reason is None:
            return sqlite3.SQLITE_OK
        if self._refused is None:
            self._refused = Refused(reason, code="sqlite3.NotSupportedError")
        return sqlite3.SQLITE_DENY


#: The error code for a query that tries to write.
CHANGES: Final = "raftify.sql_changes"
