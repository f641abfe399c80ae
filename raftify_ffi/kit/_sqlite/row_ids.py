"""Rejects the largest row id, 2^63-1. Once it is used, SQLite either picks new row ids at random, which would differ
between nodes, or reports that the disk is full."""

from __future__ import annotations

import sqlite3
from typing import Final

from ..._errors import Refused
from .rules import CommandRules, Writes

#: The largest row id.
LAST: Final = (1 << 63) - 1
_NAMES: Final = ("rowid", "_rowid_", "oid")


class RowIds:
    """Checks the row ids that statements have written."""

    def __init__(self, db: sqlite3.Connection, rules: CommandRules) -> None:
        self._db = db
        self._rules = rules

    def check(self, sql: str, cursor: sqlite3.Cursor, rowcount: int | None) -> None:
        """Raises `Refused` if this statement, which has just run, has written the largest row id. `rowcount` is None
        if it has run for many rows."""
        writes = self._rules.writes.get(sql)
        if writes is None:
            return  # the statement writes no rows
        if rowcount is not None and rowcount <= 1 and writes.is_plain_insert:
            # Checking the connection's last row id is enough.
            if rowcount and cursor.lastrowid == LAST:
                self._refuse()
            return
        self._rules.sql = None
        if writes.questions is None:
            writes.questions = self._questions(writes)
        for question in writes.questions:
            if self._db.execute(question).fetchone() is not None:
                self._refuse()

    def _questions(self, writes: Writes) -> tuple[str, ...]:
        """Returns a query for each table whose row ids are written. It finds a row if the largest id is in use."""
        tables = {table for table, column, _ in writes.rows if column is None or self._is_id(table, column)}
        return tuple(filter(None, map(self._question, sorted(tables))))

    def _is_id(self, table: str, column: str) -> bool:
        """Returns whether the column may be an alias for the row id."""
        keys = self._db.execute("SELECT name FROM pragma_table_info(?) WHERE pk > 0", (table,))
        return column.lower() in (*_NAMES, *(name.lower() for (name,) in keys))

    def _question(self, table: str) -> str | None:
        taken = {name.lower() for (name,) in self._db.execute("SELECT name FROM pragma_table_info(?)", (table,))}
        name = next((name for name in _NAMES if name not in taken), None)
        quoted = table.replace('"', '""')
        question = f'SELECT 1 FROM main."{quoted}" WHERE {name} = {LAST}'
        try:
            self._db.execute(question).fetchone()
        except sqlite3.OperationalError:
            return None  # a view, or a table without row ids
        return question

    def _refuse(self) -> None:
        raise Refused(
            f"{LAST} is the last row id, after which SQLite draws lots for others; use a smaller one",
            code="sqlite3.NotSupportedError",
        )
