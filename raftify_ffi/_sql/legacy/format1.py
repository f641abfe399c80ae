"""Applies commands that were logged in library format 1, before anyone had run them.

Their results must never change, including the text of each refusal. Each command runs in its own transaction, on a
thread. Nothing else uses this module's rules.
"""

import re
import sqlite3
from contextlib import suppress
from typing import Any, Final

from msgspec import msgpack

from ..._apply.faults import has_memory, is_node_fault
from ..._errors import Refused
from ..._model.store import Applied
from ..commands import read_command
from ..errors import refusal_of
from ..flags import OLD_BATCH_FLAG, OLD_PREVENTS_BATCHING
from ..format import MAX_ROW_ID, OWN_TABLE
from ..syntax import ROW_ID_NAMES
from ..tokens import quoted
from .budget import EncodedRows
from .file import DatabaseFile, is_local_damage, says_damaged
from .functions import Format1Functions
from .older_sqlite import drop_samples
from .rules import (
    ATTACH_ACTIONS,
    CREATE_VTABLE,
    DELETE,
    INSERT,
    MODULES,
    NODE_TABLES,
    PRAGMA,
    READ,
    TEMPORARY_ACTIONS,
    UPDATE,
)

#: A command may take `MAX_STEP_UNITS` times `_STEPS_PER_UNIT` steps of SQLite.
_STEPS_PER_UNIT: Final = 1_000_000
MAX_STEP_UNITS: Final = 2_000
_MAX_RESULT_BYTES: Final = 16 << 20

_REJECTED_ACTIONS: Final = {
    **dict.fromkeys(
        TEMPORARY_ACTIONS, "temporary things are there for one connection alone; use an ordinary table, or WITH"
    ),
    **dict.fromkeys(ATTACH_ACTIONS, "a file beside the database is there on one node alone"),
    **dict.fromkeys(
        (22, 32),
        "every command is one transaction; give all of its statements at once: transaction([(sql, parameters), …])",
    ),
}
_ALLOWED_ACTIONS: Final = frozenset((1, 2, 7, 8, 9, 10, 11, 16, 17, 18, 20, 21, 23, 26, 27, 28, 29, 30, 31, 33))
#: The actions that create or alter a table, a trigger or a view.
_DEFINING_ACTIONS: Final = (2, 7, 8, 26, CREATE_VTABLE)
_SQLITE_TABLES: Final = re.compile(r"sqlite_(?:sequence|stat\d)", re.IGNORECASE)
_CHANGING_WORD: Final = re.compile(
    r"(?:\s|;|--[^\n]*\n|/\*(?:[^*]|\*(?!/))*\*/)*(?:INSERT|UPDATE|DELETE|REPLACE|WITH)\b", re.IGNORECASE
)


class Format1:
    """Applies format 1 commands on the file's connection."""

    def __init__(self, file: DatabaseFile, *, drops_samples: bool) -> None:
        self._file = file
        self._drops_samples = drops_samples
        self._db = file.db
        self._functions = Format1Functions(file.db)
        #: The running statement, or None during the library's own.
        self._sql: str | None = None
        self._refused = ""
        #: The (table, updated column, whether in a trigger) that each statement of the command writes.
        self._writes: dict[str, set[tuple[str, str | None, bool]]] = {}
        self._step_units = 0
        #: Whether `OLD_BATCH_FLAG` is skipped. This misses a new index until the next start, restore or table definition,
        #: because nodes of older releases do, and have acknowledged writes on that basis.
        self._skips_batch_flag = False
        self._defined = True
        self._db.set_authorizer(self._authorize)
        self._db.set_progress_handler(self._count_steps, _STEPS_PER_UNIT)

    def close(self) -> None:
        self._functions.close()

    def apply(self, command: bytes, applied: Applied) -> bytes | Refused:
        """Returns the outcome of a command. Raises a local fault."""
        self._file.begin()
        if self._defined:
            obstacles = self._db.execute(f"SELECT 1 FROM sqlite_master WHERE {OLD_PREVENTS_BATCHING}").fetchall()
            self._skips_batch_flag, self._defined = not obstacles, False
        self._refused, self._step_units, self._writes = "", 0, {}
        self._functions.begin_command(command, applied)
        try:
            statements = read_command(command)
            answers: list[Any] = []
            if self._skips_batch_flag and statements[:1] == [[OLD_BATCH_FLAG, []]]:
                del statements[0]
                answers.append((["alone"], [], 0))
            self._file.record_index(applied.index, applied.version)
            # A unique text makes SQLite prepare the statement again, and count its steps from zero.
            answers += [self._run(f"/* {applied.index} */ {sql}", rows) for sql, *rows in statements]
            self._sql = None
            if self._drops_samples:
                drop_samples(self._db)
            self._file.commit(applied.index, applied.version)
        except Exception as error:
            self._sql = None
            self._file.roll_back()
            return self._refusal(error)
        return msgpack.encode(answers)

    def _run(self, sql: str, parameter_rows: list[Any]) -> tuple[list[str], list[Any], int]:
        db, rows, count = self._db, EncodedRows(_MAX_RESULT_BYTES), 0
        columns: list[str] = []
        for parameters in parameter_rows:
            self._sql, before = sql, db.total_changes
            cursor = db.execute(sql, parameters)
            changed = cursor.rowcount
            if cursor.description is not None:
                columns, changed = [name for name, *_ in cursor.description], -1
                rows.take(cursor)
            self._sql = None
            if db.total_changes != before:
                changed = changed if changed >= 0 else db.execute("SELECT changes()").fetchone()[0]
                count += changed
                if self._wrote_last_row_id(self._writes.get(sql, set()), cursor, changed):
                    raise Refused(
                        f"{MAX_ROW_ID} is the last row id, after which SQLite draws lots for others; use a smaller one",
                        code="sqlite3.NotSupportedError",
                    )
        return columns, rows.rows, count

    def _wrote_last_row_id(self, writes: set[tuple[str, str | None, bool]], cursor: sqlite3.Cursor, count: int) -> bool:
        if count <= 1 and [write[1:] for write in writes] == [(None, False)]:
            return bool(count) and cursor.lastrowid == MAX_ROW_ID
        for table, column, _ in writes:
            keys = dict(self._db.execute("SELECT lower(name), pk FROM pragma_table_info(?)", (table,)))
            if column is None or column.lower() in ROW_ID_NAMES or keys.get(column.lower()):
                name = next((name for name in ROW_ID_NAMES if name not in keys), None)
                with suppress(sqlite3.OperationalError):  # a view, or a table without row ids
                    if self._db.execute(f"SELECT 1 FROM main.{quoted(table)} WHERE {name} = {MAX_ROW_ID}").fetchall():
                        return True
        return False

    def _count_steps(self) -> bool:
        self._step_units += self._sql is not None
        return self._sql is not None and self._step_units > MAX_STEP_UNITS

    def _refusal(self, error: Exception) -> Refused:
        if isinstance(error, Refused):
            return error
        if isinstance(error, sqlite3.DatabaseError) and (reason := self._functions.refused or self._refused):
            return Refused(reason, code="sqlite3.NotSupportedError")
        if self._step_units > MAX_STEP_UNITS:
            steps = MAX_STEP_UNITS * _STEPS_PER_UNIT
            return Refused(
                f"it has not ended after {steps:,} steps of SQLite; do the same in smaller parts",
                code="sqlite3.OperationalError",
            )
        if isinstance(error, MemoryError) and has_memory():
            return Refused("it wants more memory than this node has", code="sqlite3.DataError")
        if is_node_fault(error) and (not says_damaged(error) or is_local_damage(self._db, error)):
            raise error
        return refusal_of(error)

    def _authorize(self, action: int, first: str | None, second: str | None, _: str | None, inner: str | None) -> int:
        if self._sql is None:
            return sqlite3.SQLITE_OK
        first = first or ""
        if reason := self._rejection(action, first, second or ""):
            self._refused = reason
            return sqlite3.SQLITE_DENY
        self._defined |= action in _DEFINING_ACTIONS
        if action in (INSERT, UPDATE) and not first.startswith("sqlite_"):
            write = first, second if action == UPDATE else None, inner is not None
            self._writes.setdefault(self._sql, set()).add(write)
        return sqlite3.SQLITE_OK

    def _rejection(self, action: int, first: str, second: str) -> str:
        if action == PRAGMA:
            is_internal = first.lower() in ("page_size", "data_version") and not second
            return "" if is_internal else f"PRAGMA {first} changes this node alone"
        if action not in _ALLOWED_ACTIONS:
            return _REJECTED_ACTIONS.get(action, f"SQLite's action {action} is not known to be the same on every node")
        if OWN_TABLE in (first.lower(), second.lower()):
            return f"the table {OWN_TABLE} belongs to the library"
        if action == CREATE_VTABLE and second.lower() not in MODULES:
            return f"tables of {second} are not known to be the same on every node"
        if action == READ and NODE_TABLES.fullmatch(first):
            return f"{first} differs between nodes"
        if action in (INSERT, UPDATE, DELETE) and _SQLITE_TABLES.fullmatch(first):
            return f"{first} is changed by SQLite alone" if _CHANGING_WORD.match(self._sql or "") else ""
        return ""
