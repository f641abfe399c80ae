"""Rebuilds the indexes that another version of SQLite has computed.

Functions such as `round` differ between versions, so after the switch a query could miss rows in such an index. Each
node changes only its own file here, before the leader's is copied to the others (S35, switch).
"""

import glob
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ...._util.escape import escape
from ...commands import write_statement
from ...tokens import quoted
from ..files import sync_directory
from .file import PageFile
from .library import WRITE_FAILURES
from .native import Writer

#: Finds the indexes with an expression, a virtual column or a `WHERE` clause.
COMPUTED_INDEXES: Final = """
    SELECT DISTINCT i.name FROM sqlite_master t, pragma_index_list(t.name) i, pragma_index_xinfo(i.name) c
    WHERE t.type = 'table' AND t.rootpage
    AND (i.partial OR c.cid = -2 OR c.cid IN (SELECT cid FROM pragma_table_xinfo(t.name) WHERE hidden = 2))
"""
#: An empty file beside the database has this suffix, followed by the log index of the switch.
_MARKER: Final = "-switch-"


def mark_switch(path: Path, index: int) -> None:
    """Records on disk that the file at `path` is converted at this log index."""
    Path(f"{path}{_MARKER}{index}").touch(0o600)
    sync_directory(path.parent)


def is_at_switch(path: Path, applied: int) -> bool:
    """Returns whether the file has applied nothing since its conversion, so that the rebuild may be incomplete.

    Deletes the marker otherwise. Deleting it after the rebuild would be too early, because those writes are not synced.
    """
    current = Path(f"{path}{_MARKER}{applied}")
    for marker in set(path.parent.glob(f"{glob.escape(path.name)}{_MARKER}*")) - {current}:
        marker.unlink()
    return current.exists()


def rebuild_computed_indexes(file: PageFile, writer: Writer) -> list[str]:
    """Returns warnings for what the write connection could not do. An exception would stop every node."""
    try:
        names = writer.execute(COMPUTED_INDEXES).fetchall()
    except WRITE_FAILURES as error:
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
    except WRITE_FAILURES as error:
        warnings.append(_warning(sql, error))
        yield b""  # drops the staged fragments


def _warning(sql: str, error: Exception) -> str:
    return escape(f"queries may miss rows, because an index was not rebuilt ({error}); fix the cause, and run {sql}")
