"""Authorizers that restrict what SQL may do. SQLite calls them when it prepares a statement, for everything that the
statement and its triggers would access.

Followers run each write again, so a write must not depend on anything but the database and its log entry.
"""

import re
import sqlite3
from typing import Any, Final

from ..._errors import Refused
from ..controls import NO_TRANSACTION
from ..format import OWN_TABLE
from ..syntax import SETTING_PRAGMAS, STORED_PRAGMAS
from .regexp import regexp

# SQLite's action codes. Some Python releases do not define all of them.
DELETE, INSERT, UPDATE, READ, PRAGMA = 9, 18, 23, 20, 19
CREATE_VTABLE: Final = 29
_TRANSACTION, _ANALYZE, _FUNCTION, _SAVEPOINT = 22, 28, 31, 32
TEMPORARY_ACTIONS: Final = (3, 4, 5, 6, 12, 13, 14, 15)
ATTACH_ACTIONS: Final = (24, 25)

_NO_TEMPORARY: Final = "temporary tables, views and triggers are not replicated; use an ordinary table, or WITH"
NO_OWN_TABLE: Final = f"the table {OWN_TABLE} belongs to the library"
_REJECTED_ACTIONS: Final = {
    **dict.fromkeys(TEMPORARY_ACTIONS, _NO_TEMPORARY),
    **dict.fromkeys(ATTACH_ACTIONS, "ATTACH is not supported, because the other file would exist on one node alone"),
    _TRANSACTION: NO_TRANSACTION,
}

#: The modules of virtual tables that keep their state in the database.
MODULES: Final = frozenset(("fts3", "fts4", "fts5", "fts5vocab", "rtree", "rtree_i32"))
#: The suffixes of the tables that a virtual table creates for itself.
SHADOW_SUFFIXES: Final = frozenset(
    ("config", "content", "data", "docsize", "idx", "node", "parent", "rowid", "segdir", "segments", "stat")
)
#: The tables that expose the layout of this node's file, or the history of its connection.
NODE_TABLES: Final = re.compile(r"dbstat|sqlite_dbpage|sqlite_stmt|bytecode|tables_used|pragma_\w+", re.IGNORECASE)

#: The read-only pragmas whose result is the same on every node, and all that a query may use.
_SCHEMA_PRAGMAS: Final = re.compile(r"foreign_key_(?:check|list)|index_(?:info|list|xinfo)|table_x?info")
_QUERY_PRAGMAS: Final = re.compile(
    rf"{_SCHEMA_PRAGMAS.pattern}|(?:collation|database|function|module|table)_list|(?:integrity|quick)_check"
)
#: The pragmas that a query may read, but not set.
_QUERY_VALUES: Final = frozenset(
    (
        *("compile_options", "data_version", "encoding", "foreign_keys", "freelist_count", "journal_mode"),
        *("page_count", "page_size", "read_uncommitted", "schema_version", *STORED_PRAGMAS, *SETTING_PRAGMAS),
    )
)


def _rejection_of_read(action: int, first: str, second: str | None) -> str:
    """Returns why a statement that only reads may not take this action, or an empty string."""
    if action == PRAGMA and not (_QUERY_PRAGMAS.fullmatch(first) or (first in _QUERY_VALUES and second is None)):
        return f"PRAGMA {first} is not supported, because it would affect this node alone"
    if action == _FUNCTION and second in ("fts3_tokenizer", "optimize"):
        return f"{second}() is not allowed in a query"
    return NO_TRANSACTION if action == _SAVEPOINT else _REJECTED_ACTIONS.get(action, "")


class Effects:
    """What a statement may change, including through triggers and foreign keys."""

    __slots__ = ("changes_schema", "inserts_into", "is_quick", "removes_rows", "row_id_tables", "tables")

    def __init__(self) -> None:
        self.tables: set[str] = set()
        #: The tables in which it inserts or updates rows.
        self.row_id_tables: set[str] = set()
        #: The table of a top-level `INSERT`.
        self.inserts_into: str | None = None
        #: Whether it updates or deletes rows.
        self.removes_rows = False
        self.changes_schema = False
        #: Whether it may run on the event loop. None until that is known.
        self.is_quick: bool | None = None


class WriteRules:
    """The rules for the write connection."""

    def __init__(self, db: sqlite3.Connection) -> None:
        #: Collects the effects of the running statement. None during the library's own, which are unrestricted.
        self.effects: Effects | None = None
        #: The main keyword of that statement.
        self.verb = ""
        #: Whether it is a read in an interactive transaction, which is not logged.
        self.is_unlogged = False
        #: Why it was rejected, or an empty string.
        self.refused = ""
        #: Whether it is an `ALTER TABLE` that has checked the existing rows.
        self.has_checked_rows = False
        db.set_authorizer(self.authorize)

    def authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, inner: str | None
    ) -> int:
        effects = self.effects
        if effects is None:
            return sqlite3.SQLITE_OK
        name = (first or "").lower()
        if action == _ANALYZE and name == OWN_TABLE:
            return sqlite3.SQLITE_IGNORE
        if self.is_unlogged:
            reason = _rejection_of_read(action, name, second)
        else:
            reason = self._rejection(action, name, (second or "").lower(), database)
        if reason:
            self.refused = reason
            return sqlite3.SQLITE_DENY
        self.has_checked_rows |= action == READ and name == "pragma_quick_check"
        if action in (INSERT, UPDATE, DELETE):
            if name.startswith("sqlite_"):
                effects.changes_schema |= name.startswith("sqlite_stat")
                return sqlite3.SQLITE_OK
            effects.tables.add(name)
            effects.removes_rows |= action != INSERT
            if action != DELETE:
                effects.row_id_tables.add(name)
            if action == INSERT and self.verb in ("INSERT", "REPLACE") and effects.inserts_into is None:
                effects.inserts_into = name
        return sqlite3.SQLITE_OK

    def _rejection(self, action: int, first: str, second: str, database: str | None) -> str:
        if action in _REJECTED_ACTIONS:
            return _REJECTED_ACTIONS[action]
        if action == PRAGMA:
            if self._allows_pragma(first, second):
                return ""
            return f"PRAGMA {first} is not supported in a write, because it applies to this node alone"
        if self.verb == "CREATE" and action == INSERT and database not in (None, "main"):
            return _NO_TEMPORARY
        if OWN_TABLE in (first, second):
            return NO_OWN_TABLE
        if action == CREATE_VTABLE and second not in MODULES:
            return f"virtual tables that use {second} are not supported; use one of {', '.join(sorted(MODULES))}"
        if action == READ and NODE_TABLES.fullmatch(first) and not self._allows_pragma(first[len("pragma_") :], "?"):
            return f"{first} differs between nodes; read it with query()"
        return ""

    def _allows_pragma(self, name: str, argument: str) -> bool:
        if name in ("page_size", "data_version"):  # full-text search reads these
            return not argument and self.verb != "PRAGMA"
        if name == "quick_check":  # ADD COLUMN checks the existing rows with it
            return self.verb == "ALTER"
        return name in (*STORED_PRAGMAS, *SETTING_PRAGMAS) or _SCHEMA_PRAGMAS.fullmatch(name) is not None


class QueryRules:
    """The rules for a connection that answers queries.

    Writes are blocked by `query_only` instead. Virtual tables, such as those for full-text search, request write access
    when SQLite opens them, without ever writing.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._refused: Refused | None = None
        db.create_function("regexp", 2, self._regexp)
        db.set_authorizer(self._authorize)

    def _regexp(self, pattern: Any, value: Any) -> bool | None:
        try:
            return regexp(pattern, value)
        except ValueError as error:  # SQLite does not pass on its message
            self._refused = Refused(str(error), code="sqlite3.NotSupportedError")
            raise

    def take_refusal(self) -> Refused | None:
        """Returns and clears the error that rejected the last statement, if any."""
        refused, self._refused = self._refused, None
        return refused

    def _authorize(self, action: int, first: str | None, second: str | None, *_: str | None) -> int:
        name = (first or "").lower()
        reason = "" if action == PRAGMA and name in STORED_PRAGMAS else _rejection_of_read(action, name, second)
        if not reason:
            return sqlite3.SQLITE_OK
        if self._refused is None:
            self._refused = Refused(reason, code="sqlite3.NotSupportedError")
        return sqlite3.SQLITE_DENY
