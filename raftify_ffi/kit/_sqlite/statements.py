"""Runs the statements of a command in the open transaction.

Parameter rows run in bulk when that is equivalent to running them one by one. If it may not have been, `RunApart` is
raised and the command is rerun row by row. So the outcome is always that of row-by-row execution.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable
from functools import lru_cache
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from .format import EncodedRows
from .row_ids import RowIds
from .rules import CommandRules

#: The maximum size of a command's result, in bytes.
_ANSWER: Final = 16 << 20

#: The names of a statement's columns, its rows, and the number of rows that it has changed.
Answer = tuple[list[str], list[Any], int]
_ONE_CHANGED: Final[Answer] = [], [], 1

#: Matches a single-row insert without a conflict clause.
_ONE_ROW: Final = re.compile(
    r"""\t? (?: /\* [^*]* \*/ )? \s* INSERT \s+ INTO \s+ [\w."]+ \s* (?:\( [\w\s,"]* \) \s*)? VALUES \s* \( [^()'"`[]* \) [\s;]*""",
    re.IGNORECASE | re.VERBOSE,
)


class RunApart(Exception):
    """The rows of the command have to run one by one."""


class Statements:
    """The statements of commands, on the connection that writes."""

    def __init__(self, db: sqlite3.Connection, rules: CommandRules) -> None:
        self._db = db
        self._rules = rules
        self._row_ids = RowIds(db, rules)
        #: Whether bulk execution is disabled.
        self.apart = False
        #: Whether a single-row insert either inserts exactly that row or fails.
        self._inserts_plainly = False

    def schema_changed(self, texts: Iterable[str]) -> None:
        """Inspects the SQL of all tables, indexes, views and triggers."""
        # `ON CONFLICT` and `RAISE(IGNORE)` may skip a row, or delete others.
        self._inserts_plainly = not any("conflict" in text.lower() or "ignore" in text.lower() for text in texts)

    def run(self, statements: list[list[Any]], mark: str) -> list[Answer]:
        """Runs each statement once per parameter row, and returns the results. `mark` is prepended to the SQL."""
        if len(statements) == 1:
            return [self._run(mark + statements[0][0], statements[0])]
        answers: list[Answer] = []
        for text, same in groupby(statements, itemgetter(0)):
            first, *others = same
            # A statement that was prepared before a schema change can fail with another error than a new one, so
            # it gets a text that `sqlite3` has not cached.
            is_after_change = self._rules.changes_schema and self._rules.format >= 2
            sql = f"\t{mark}{text}" if is_after_change else mark + text
            answers.append(self._run(sql, first))
            if not others:
                continue
            if answers[-1] == _ONE_CHANGED and self._inserts_one(sql) and {2}.issuperset(map(len, others)):
                if self._run_many(sql, [row for _, row in others]) != len(others):
                    raise RunApart
                answers += [_ONE_CHANGED] * len(others)
            else:
                answers += [self._run(sql, one) for one in others]
        return answers

    def _run(self, sql: str, statement: list[Any]) -> Answer:
        """Runs a statement for each row of its parameters."""
        db, rules = self._db, self._rules
        columns: list[str] = []
        rows: EncodedRows | None = None
        count = 0
        for number in range(1, len(statement)):
            rules.start(sql)
            before = db.total_changes
            cursor = db.execute(sql, statement[number])
            changed = cursor.rowcount
            if cursor.description is not None:
                columns = [name for name, *_ in cursor.description]
                rows = rows or EncodedRows(_ANSWER)
                rows.take(cursor)
                changed = -1
            if db.total_changes == before:
                continue
            # `sqlite3` sets `rowcount` only if it recognizes the statement's first word and no rows are returned.
            is_counted = changed >= 0
            if not is_counted:
                rules.sql = None
                changed = db.execute("SELECT changes()").fetchone()[0]
            self._row_ids.check(sql, cursor, changed)
            count += changed
            if is_counted and number + 1 < len(statement) and (self._inserts_one(sql) or self._writes_no_ids(sql)):
                return [], [], count + self._run_many(sql, statement[number + 1 :])
        return columns, rows.rows if rows is not None else [], count

    # ---- bulk execution ----------------------------------------------------------------------------------------------

    def _inserts_one(self, sql: str) -> bool:
        """Returns whether a statement that has run inserts one row into a table, and does nothing else."""
        if self.apart or not self._inserts_plainly or not _has_one_row(sql):
            return False
        writes = self._rules.writes.get(sql)
        return writes is not None and writes.is_plain_insert

    def _writes_no_ids(self, sql: str) -> bool:
        """Returns whether a statement that has run and changed something writes no row ids."""
        if self.apart:
            return False
        writes = self._rules.writes.get(sql)
        return writes is None or writes.questions == ()

    def _run_many(self, sql: str, rows: list[Any]) -> int:
        """Runs a statement for all of these rows, and returns how many it has changed."""
        self._rules.sql = sql
        try:
            cursor = self._db.executemany(sql, rows)
        except Exception as error:
            # Row by row, a different row might have failed first.
            raise RunApart from error
        self._row_ids.check(sql, cursor, None)
        return cursor.rowcount


@lru_cache(maxsize=1024)
def _has_one_row(sql: str) -> bool:
    return _ONE_ROW.fullmatch(sql) is not None
