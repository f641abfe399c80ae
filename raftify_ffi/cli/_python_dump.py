"""Recognises the output of `sqlite3.Connection.iterdump`.

It has no header, and a script may start in the same way. A script must keep its foreign keys enforced and show its rows. So
only a text that has a dump's form throughout counts as one.
"""

import re
from collections.abc import Iterable
from typing import Final

FIRST_STATEMENT: Final = "BEGIN TRANSACTION;"

_ROW: Final = re.compile(r'INSERT INTO "((?:[^"]|"")*)" VALUES\(')
#: Virtual tables are written into the schema.
_TABLE_STARTS: Final = ("CREATE TABLE ", "CREATE VIRTUAL TABLE ", "INSERT INTO sqlite_master(")
_OTHER_STARTS: Final = (
    *("CREATE INDEX ", "CREATE UNIQUE INDEX ", "CREATE TRIGGER ", "CREATE VIEW "),
    *('DELETE FROM "sqlite_sequence";', 'ANALYZE "sqlite_master";', "PRAGMA writable_schema="),
)


def is_python_dump(statements: Iterable[str]) -> bool:
    """Returns whether one transaction only creates tables in the order of their names, each followed by its rows."""
    statements = iter(statements)
    if next(statements, None) != FIRST_STATEMENT:
        return False

    definition = last_table = ""
    for sql in statements:
        if row := _ROW.match(sql):
            table = row[1].replace('""', '"')
            if table.startswith("sqlite_"):
                continue
            is_new_table = table in definition or row[1] in definition
            if table < last_table or not is_new_table:
                return False
            last_table = table
        elif sql.startswith(_TABLE_STARTS):
            definition = sql
        elif not sql.startswith(_OTHER_STARTS):
            has_rows = bool(last_table)
            return has_rows and sql == "COMMIT;" and next(statements, None) is None
    return False
