"""Rebuilds the indexes that another version of SQLite has computed.

Functions such as `round` differ between versions, so after the switch a query could miss rows in such an index. Each
node changes only its own file here, before the leader's is copied to the others (S35, switch).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ...._errors import Refused, StorageError
from ...._util.escape import escape
from ..dumps import quoted
from ..format import write_statement
from .file import PageFile
from .native import Stopped, Writer

#: Finds the indexes with an expression, a virtual column or a `WHERE` clause.
_COMPUTED_INDEXES: Final = """
    SELECT DISTINCT i.name FROM sqlite_master t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.rootpage
    AND (i.partial OR c.cid = -2 OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2))
"""
_FAILURES: Final = (Refused, Stopped, StorageError)


def rebuild_computed_indexes(file: PageFile, writer: Writer) -> list[str]:
    """Returns warnings for what the write connection could not do. An exception would stop every node."""
    try:
        names = writer.execute(_COMPUTED_INDEXES).fetchall()
    except _FAILURES as error:
        return [_warning("REINDEX", error)]
    applied = file.database.status().applied
    warnings: list[str] = []
    for (name,) in names:
        for entry in _entries(writer, f"REINDEX main.{quoted(name)}", warnings):
            file.apply([(applied, entry)])
    return warnings


def _entries(writer: Writer, sql: str, warnings: list[str]) -> Iterator[bytes]:
    try:
        commit = writer.write(write_statement(sql, ()))
        yield commit.entry
        while commit.is_fragment:
            commit = writer.next_entry()
            yield commit.entry
    except _FAILURES as error:
        warnings.append(_warning(sql, error))
        yield b""  # drops the staged fragments


def _warning(sql: str, error: Exception) -> str:
    return escape(f"queries may miss rows, because an index was not rebuilt ({error}); fix the cause, and run {sql}")
