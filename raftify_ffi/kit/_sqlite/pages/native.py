"""The bundled SQLite: a node's database, its write connection and its read connections.

Every method runs on the calling thread and releases the GIL. A connection serves one call at a time, except for
`interrupt`. Commands and answers are encoded as in `format.py`.

SQL that fails raises `Refused`, with the class and message that the `sqlite3` module would give. Its `data` has
`sqlite_errorcode` and `sqlite_errorname` if SQLite reported the error. For a write, it also has `in_transaction`, and
the position of the `statement` if one was running.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ..limits import WriteLimits
from .functions import UserFunctions
from .library import Damaged, NeedsThread, StatementFile, Stopped, call

__all__ = ["Commit", "Damaged", "Database", "NeedsThread", "Reader", "StatementFile", "Stopped", "Writer"]


class Commit(NamedTuple):
    """A transaction that has been committed to the overlay, or a further part of it."""

    #: The bytes to log.
    entry: bytes
    #: Whether `Writer.next_entry` has more.
    is_fragment: bool
    changed_pages: bool


class Applied(NamedTuple):
    """The outcome of a batch of entries."""

    #: The result of each entry. It is empty for a fragment and for an empty command.
    results: list[bytes]
    #: The written tables, in lower case. None if the schema has changed.
    tables: list[str] | None
    #: The size of the pages that are in use.
    used_bytes: int


class Database:
    """A node's committed file. Opening it blocks on disk I/O.

    Raises:
        DirectoryInUse: Another node has the file open.
        StatementFile: The file must be adopted first.
        WrongDirectory: The file belongs to another application.
        Damaged: The pages do not match the file's checksum.
    """

    def __init__(self, path: Path, limits: WriteLimits) -> None:
        sizes = limits.max_write_memory, limits.max_write_bytes, limits.max_value_bytes, limits.max_wal_bytes
        self._id: int = call("open", os.fsencode(path), limits.write_timeout, *sizes)

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> Applied:
        """Applies entries, each given with its log index."""
        return Applied(*call("apply", self._id, entries))

    def writer(self) -> Writer:
        """Returns the write connection. There can be only one. It opens at its first use."""
        return Writer(call("writer", self._id))

    def reader(self) -> Reader:
        """Returns a new read connection. It opens at its first use, and reopens after the schema has changed."""
        return Reader(call("reader", self._id))

    def close(self) -> None:
        """Closes the file. Close its connections first."""
        call("close", self._id)


class Connection(UserFunctions):
    """What the write connection and the read connections share."""

    def __init__(self, id: int) -> None:
        super().__init__(id)
        self._calls = 0

    def _run(self, request: str, seconds: float | None, quick: bool, *arguments: object) -> Any:
        self._calls += 1
        return call(request, self._id, self._calls, seconds, quick, *arguments, callback=self._callback)

    def interrupt(self) -> None:
        """Makes the running call raise `Stopped`. It never affects a later call. Thread-safe."""
        call("interrupt", self._id, self._calls)

    @property
    def in_transaction(self) -> bool:
        return bool(call("in_transaction", self._id))

    def rollback(self) -> None:
        """Ends the open transaction, if there is one."""
        call("rollback", self._id, callback=self._callback)

    def close(self) -> None:
        """Closes the connection. A second call has no effect."""
        call("close", self._id)
        self._forget_functions()


class Writer(Connection):
    """The leader's write connection. Its commits go to the overlay.

    `seconds` is the time left until the caller's deadline. The limits of the database apply to each transaction as a
    whole. With `quick`, a call raises `NeedsThread` rather than take more than a few milliseconds.

    `BEGIN`, `COMMIT` and `PRAGMA foreign_keys` in a command have no effect, so check them with `controls.py`.
    """

    def write(
        self, command: bytes, foreign_keys: bool = True, seconds: float | None = None, *, quick: bool = False
    ) -> Commit:
        """Runs a command as its own transaction. The entry carries its answers. A failure has no effect."""
        return Commit(*self._run("write", seconds, quick, command, foreign_keys))

    def begin(self, foreign_keys: bool = True, last_row_id: int = 0, *, quick: bool = False) -> None:
        """Begins an interactive transaction, in which `changes()` starts at 0."""
        self._run("begin", None, quick, foreign_keys, last_row_id)

    def run(self, command: bytes, seconds: float | None = None) -> bytes:
        """Runs a command in the open transaction, and returns its answers. A failure that leaves the transaction open
        keeps the changes that SQLite keeps."""
        answers: bytes = self._run("run", seconds, False, command)
        return answers

    def commit(self, result: bytes, seconds: float | None = None) -> Commit:
        """Commits the open transaction. It stays open if a deferred constraint fails."""
        return Commit(*self._run("commit", seconds, False, result))

    def next_entry(self) -> Commit:
        """Returns the entry that follows a fragment."""
        return Commit(*call("next_entry", self._id))

    def discard(self) -> None:
        """Rolls back the open transaction, and drops the overlay."""
        call("discard", self._id, callback=self._callback)


class Reader(Connection):
    """A connection that reads committed data. `seconds` and `quick` are as for `Writer`."""

    def query(
        self,
        sql: str,
        parameters: Sequence[Any] | dict[str, Any],
        seconds: float | None = None,
        read_index: int | None = None,
        *,
        quick: bool = False,
    ) -> bytes:
        """Returns the answer to a query, with `read_index` as its third item unless that is None. A statement that
        writes is refused with the code `raftify.sql_changes`."""
        answer: bytes = self._run("query", seconds, quick, sql, parameters, read_index)
        return answer

    def tables_read(self, sql: str, *, quick: bool = False) -> frozenset[str] | None:
        """Returns the tables that a query reads, in lower case, or None if its result depends on anything else. The
        answer holds until the schema changes."""
        tables = self._run("tables_read", None, quick, sql)
        return None if tables is None else frozenset(tables)

    def begin(self) -> int:
        """Begins a read transaction, and returns the applied index of its snapshot."""
        index: int = self._run("begin_read", None, False)
        return index
