"""Drives the bundled SQLite without a node."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftify_ffi._sql.commands import with_single_caller_flag, write_command
from raftify_ffi._sql.format import read_answers, read_rows
from raftify_ffi._sql.node.limits import WriteLimits
from raftify_ffi._sql.node.pages import native
from raftify_ffi.kit import Rows

LIMITS = {
    "write_timeout": 600,
    "idle_timeout": 600,
    "max_write_memory": 256 << 20,
    "max_write_bytes": 1 << 30,
    "max_transaction_size": 1 << 20,
    "max_wal_bytes": 1 << 30,
}
Statement = str | tuple[Any, ...]


def command(*statements: Statement) -> bytes:
    """Encodes statements, each of which is SQL, or SQL and its rows of parameters."""
    rows = [(one, [()]) if isinstance(one, str) else (one[0], one[1:]) for one in statements]
    return with_single_caller_flag(write_command(rows), len(rows))


class NativeSql:
    """A database that applies every write immediately."""

    def __init__(self, database: native.Database) -> None:
        self.database, self.writer, self.reader = database, database.writer(), database.reader()
        self.index = 0
        #: The tables that the last write changed.
        self.tables: list[str] | None = None

    def apply(self, commit: native.Commit) -> bytes:
        while True:
            self.index += 1
            applied = self.database.apply([(self.index, commit.entry)])
            if not commit.is_fragment:
                self.tables = applied.tables
                return applied.results[0]
            commit = self.writer.next_entry()

    def write(self, *statements: Statement, **options: Any) -> list[Rows]:
        self.writer.start_round()
        return read_answers(self.apply(self.writer.write(command(*statements), **options)), 1)

    def run(self, *statements: Statement) -> list[Rows]:
        return read_answers(self.writer.run(command(*statements)), 1)

    def commit(self) -> None:
        self.apply(self.writer.commit(b""))

    def query(self, sql: str, parameters: Any = (), **options: Any) -> Rows:
        return read_rows(self.reader.query(sql, parameters, **options))


@contextlib.contextmanager
def native_sql(directory: Path, **limits: Any) -> Iterator[NativeSql]:
    with contextlib.closing(native.Database(directory / "data.db", WriteLimits(**LIMITS | limits))) as database:
        db = NativeSql(database)
        with contextlib.closing(db.writer), contextlib.closing(db.reader):
            yield db
