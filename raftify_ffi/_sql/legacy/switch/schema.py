"""Checks that the bundled SQLite accepts what Python's SQLite has accepted.

SQLite reports most errors in a view or a trigger only when a statement uses it. So the schema is copied to an empty
database, where both versions compile a statement for each use.
"""

import contextlib
import shutil
import sqlite3
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from ...._errors import Refused, StorageError
from ...dumps import schema_of
from ...format import OWN_TABLE
from ...node.open_database import StoreSettings
from ...node.pages.library import Damaged
from ...node.pages.native import Database, Writer
from ...tokens import quoted, words_of
from ..regexp import regexp
from ..rules import SHADOW_SUFFIXES

#: The type, name, table and SQL of each object.
Schema = list[tuple[str, str, str, str]]

#: The date functions, each with the number of arguments that come before the time.
_DATE_FUNCTIONS: Final = {
    **dict.fromkeys(("DATE", "DATETIME", "JULIANDAY", "TIME", "TIMEDIFF", "UNIXEPOCH"), 0),
    "STRFTIME": 1,
}
_MAX_LISTED_PROBLEMS: Final = 3


class _Use(NamedTuple):
    """A statement that compiles a view, or a table's defaults, constraints and triggers."""

    description: str
    sql: str


def check_schema(db: sqlite3.Connection, settings: StoreSettings) -> str:
    """Returns what to fix, or an empty string. With `skip_schema_check`, the schema only has to be readable."""
    schema = schema_of(lambda sql: db.execute(sql).fetchall())
    directory = Path(f"{settings.path}-schema")
    with contextlib.ExitStack() as stack:
        shutil.rmtree(directory, ignore_errors=True)  # a killed process may have left it
        directory.mkdir(0o700)
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        uses = _copy_schema(schema, copy := directory / "copy.db")
        database = stack.enter_context(contextlib.closing(Database(copy, settings.limits)))
        database.adopt(0)
        try:
            writer = stack.enter_context(contextlib.closing(database.writer()))
            writer.execute("SELECT count(*) FROM sqlite_master")
        except (Refused, Damaged, StorageError) as error:
            # After the switch, not even a DROP would run.
            return f"the bundled SQLite cannot read the schema ({error}); drop that object, or create it again in another form"
        if settings.skip_schema_check:
            return ""
        if settings.on_connect is not None:
            settings.on_connect(writer)
        problems = list(dict.fromkeys([*_checks_on_current_time(schema), *_rejections(writer, uses)]))
    if not problems:
        return ""
    more = len(problems) - _MAX_LISTED_PROBLEMS
    return (
        "the bundled SQLite rejects parts of the schema. Change them, or start every node with skip_schema_check to "
        f"switch anyway: {'; '.join(problems[:_MAX_LISTED_PROBLEMS])}{f'; and {more} more' if more > 0 else ''}"
    )


def _copy_schema(schema: Schema, path: Path) -> list[_Use]:
    """Creates a statement-based file without rows. Returns the uses that Python's SQLite accepts."""
    virtual = {name for _, name, _, sql in schema if list(islice(words_of(sql), 2)) == ["CREATE", "VIRTUAL"]}
    shadows = {f"{name}_{suffix}" for name in virtual for suffix in SHADOW_SUFFIXES}
    # A virtual table may read another table's columns. A table that only looks like a shadow table is created last.
    ordered = sorted(schema, key=lambda one: (one[0] in ("index", "trigger"), one[1] in shadows, one[1] in virtual))
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.create_function("regexp", 2, regexp)
        db.executescript("PRAGMA page_size = 4096; PRAGMA synchronous = OFF; PRAGMA foreign_keys = ON; BEGIN")
        db.execute(f"CREATE TABLE {OWN_TABLE} (applied)")
        for *_, sql in ordered:
            _runs(db, sql)  # this fails for shadow tables and SQLite's internal tables
        db.execute("COMMIT")
        return [use for use in _uses(db, schema) if _runs(db, f"EXPLAIN {use.sql}")]


def _runs(db: sqlite3.Connection, sql: str) -> bool:
    try:
        db.execute(sql).close()
    except sqlite3.DatabaseError as error:
        if str(error) in ("disk I/O error", "database or disk is full"):
            raise
        return False
    return True


def _uses(db: sqlite3.Connection, schema: Schema) -> Iterator[_Use]:
    triggers: dict[str, list[str]] = {}
    for kind, name, table, _ in schema:
        if kind == "trigger":
            triggers.setdefault(table.lower(), []).append(quoted(name))
    for kind, name, _, _ in schema:
        table = quoted(name)
        if kind not in ("table", "view") or not _runs(db, f"PRAGMA table_xinfo({table})"):
            continue
        names = triggers.get(name.lower(), [])
        target = f"the {kind} {table}" + (f" (triggers: {', '.join(names)})" if names else "")
        yield _Use(f"SELECT from the {kind} {table}", f"SELECT * FROM {table}")
        yield _Use(f"INSERT into {target}", f"INSERT INTO {table} DEFAULT VALUES")
        yield _Use(f"DELETE from {target}", f"DELETE FROM {table}")
        # A trigger may fire only for some columns.
        columns = [quoted(row[1]) for row in db.execute(f"PRAGMA table_xinfo({table})")] if names else []
        for column in columns:
            yield _Use(f"UPDATE of {target}", f"UPDATE {table} SET {column} = NULL")


def _rejections(writer: Writer, uses: list[_Use]) -> Iterator[str]:
    for use in uses:
        try:
            writer.execute(f"EXPLAIN {use.sql}")
        except Refused as error:
            yield f'{use.description} fails with "{error}"'


def _checks_on_current_time(schema: Schema) -> Iterator[str]:
    """Finds `CHECK` constraints that call a date function for the current time. They compile, but fail when they run."""
    for kind, name, _, sql in schema:
        if kind == "table" and (function := _call_on_current_time(sql)):
            yield f"a CHECK constraint of the table {quoted(name)} calls {function}() for the current time, which needs CURRENT_TIMESTAMP or a trigger"


def _call_on_current_time(sql: str) -> str:
    """Returns the name of the first such function in a table's definition, or an empty string."""
    #: For each open parenthesis: the word before it, and the number of arguments so far.
    calls: list[tuple[str, int]] = []
    previous = ""
    for word in words_of(sql):
        in_check = any(name == "CHECK" for name, _ in calls)
        if word == ")" and calls:
            name, count = calls.pop()
            if in_check and count <= _DATE_FUNCTIONS.get(name, -1):
                return name.lower()
        elif calls and (word == "," or previous == "("):
            calls[-1] = calls[-1][0], calls[-1][1] + 1
        if word == "(":
            calls.append((previous if previous == "CHECK" else previous.strip('"`[]'), 0))
        elif in_check and word in ("'NOW'", '"NOW"'):
            functions = [name for name, _ in calls if name in _DATE_FUNCTIONS]
            if functions:
                return functions[-1].lower()
        previous = word
    return ""
