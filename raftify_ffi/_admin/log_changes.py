"""`LogChanges`: what the entries of a datastore's log have changed since its snapshot.

A log can hold as many rows as the state, so they are sorted in a temporary SQLite database, which has no name on disk.
"""

import heapq
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter
lazy import sqlite3

from .._datastore.state.log_entries import Entry
from .._errors import StorageError


class LogChanges:
    def __init__(self) -> None:
        #: The newest encoded schema, if an entry has extended it.
        self.schema: bytes | None = None
        self.fields: dict[str, bytes] = {}
        self.changed_tables: set[str] = set()
        self._cleared_tables: set[str] = set()

        self._database = sqlite3.connect("")
        self._database.executescript(
            """
            PRAGMA journal_mode = OFF;
            CREATE TABLE changes (name TEXT, key BLOB, data BLOB, PRIMARY KEY (name, key)) WITHOUT ROWID;
            """
        )

    def close(self) -> None:
        self._database.close()

    def apply(self, entry: Entry) -> None:
        self.schema = entry.schema or self.schema
        self.fields |= entry.fields
        try:
            for change in entry.tables:
                self.changed_tables.add(change.table)
                if change.is_cleared:
                    self._cleared_tables.add(change.table)
                    self._database.execute("DELETE FROM changes WHERE name = ?", [change.table])
                rows = ((change.table, key, data) for key, data in change.rows.items())
                self._database.executemany("REPLACE INTO changes VALUES (?, ?, ?)", rows)
        except self._database.OperationalError as error:
            raise StorageError(
                f"cannot sort the log's rows in a temporary file: {error}; set TMPDIR to a directory with more free space"
            ) from error

    def applied_to(
        self, rows: Iterable[tuple[bytes, bytes]], table: str, low: bytes, high: bytes | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Takes the snapshot's rows in a range of keys, and yields the current ones in the same order."""
        upper_bound = "" if high is None else "AND key < :high"
        order = "DESC" if reverse else "ASC"
        changes = self._database.execute(
            f"SELECT key, data FROM changes WHERE name = :table AND key >= :low {upper_bound} ORDER BY key {order}",
            {"table": table, "low": low, "high": high},
        )

        older = () if table in self._cleared_tables else rows
        merged = heapq.merge(changes, older, key=itemgetter(0), reverse=reverse)  # it is stable, so a change is first
        for _, versions in groupby(merged, itemgetter(0)):
            key, data = next(versions)
            if data is not None:
                yield key, data
