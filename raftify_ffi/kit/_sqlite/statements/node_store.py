"""The `Store` through which a node calls an `SqliteStore`."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from ...._model.digests import StateDigest
from ...._model.prepare import PrepareBatch, Verdict
from ...._model.store import Answer
from ...._model.store_interface import Apply, Batch, Digests, Prepare, Quota, Store
from ...._model.store_kind import SQL_STORE, sqlite_version_hash
from ...._replicated.formats import NEWEST_FORMAT, SQL_FORMAT
from ...._util.threads import in_thread
from ..format import read_entry
from ..limits import WriteLimits
from ..queries import Queries
from ..watches import Watches
from .copies import Copy, remove_copies, restore, save_and_reset
from .digests import DIGEST_VERSION, SqlDigests
from .file import DatabaseFile
from .leader import Leader
from .reader import StatementReader
from .writer import Writer


class SqlNodeStore(Store, Digests, Quota, Prepare):
    """One node's use of a database file. It is separate from `SqliteStore`, which applications subclass and pickle."""

    kind = SQL_STORE
    activates_versions = True
    is_durable = True
    digest_version = DIGEST_VERSION
    watched: Watches

    def __init__(
        self,
        path: Path,
        sqlite: str,
        versions: dict[int, str],
        limits: WriteLimits,
        query: Callable[[bytes], Answer],
        on_opened: Callable[[OpenDatabase | None], None],
    ) -> None:
        """`on_opened` gets the database when it is opened, and None when it is closed."""
        self._path, self._sqlite, self._versions, self._limits = path, sqlite, versions, limits
        self._query, self._on_opened = query, on_opened
        self._opened: OpenDatabase | None = None
        # Each SQLite version is a separate state machine version (S22 versions).
        self.supported_versions = tuple((number, sqlite_version_hash(name)) for number, name in versions.items())
        self.format, self.requested_format = NEWEST_FORMAT, SQL_FORMAT
        self.digests = self.quota = self.prepare_step = self
        self.watched = Watches()
        self.reset_diverged = self._reset_diverged

    @property
    def _database(self) -> OpenDatabase:
        assert self._opened is not None
        return self._opened

    async def open(self) -> int:
        file = await in_thread(self._open_file)
        self._opened = OpenDatabase(file, self._limits, self.watched)
        self._on_opened(self._opened)
        return file.applied

    def _open_file(self) -> DatabaseFile:
        file = DatabaseFile(self._path, self._sqlite, self._versions)
        remove_copies(self._path)
        return file

    async def close(self) -> None:
        closing, self._opened = self._opened, None
        if closing is not None:
            self._on_opened(None)
            await closing.close()

    async def _reset_diverged(self, command: bytes, backup: Path) -> bool:
        if (entry := read_entry(command)) is None or entry.keeps_counters:
            return False  # release 0.2.0 did not log it (`zeroed_changes.py`)
        await self.close()
        await in_thread(lambda: save_and_reset(self._path, backup))
        return True

    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        database = self._database
        database.leader.forget_transaction()
        return database.writer.apply(batch.commands())

    def query(self, data: bytes) -> Answer:
        return self._query(data)

    def reached(self, index: int) -> None:
        self._database.writer.reached(index)

    def snapshot(self) -> Copy:
        return Copy(self._path)

    async def restore_chunks(self, chunks: Any) -> None:
        await self._database.restore(chunks)

    async def digest(self, cursor: bytes) -> StateDigest:
        return await self._database.digests.digest(cursor)

    def state_size(self) -> int:
        return 0 if self._opened is None else self._opened.writer.size_bytes

    def prepare(self, batch: PrepareBatch) -> Sequence[Verdict] | Awaitable[Sequence[Verdict]]:
        return self._database.leader.prepare(batch)

    def discard(self) -> Awaitable[None] | None:
        return None if self._opened is None else self._opened.leader.discard()

    def interrupt(self) -> None:
        if self._opened is not None:
            self._opened.leader.is_interrupted = True


class OpenDatabase:
    """The database of a running node."""

    def __init__(self, file: DatabaseFile, limits: WriteLimits, watches: Watches) -> None:
        self.file = file
        self.digests = SqlDigests(file.path)
        self.writer = Writer(file, limits.max_wal_bytes, self._committed, lambda: self.queries.end_old_reads())
        self.leader = Leader(self.writer, limits)
        watchdog = self.writer.watchdog
        connect = partial(StatementReader, file.path, limits, watchdog)
        self.queries: Queries = Queries(connect, lambda: file.changed_at, limits, watchdog, self.writer.workers)
        watches.queries = self.queries
        self._watches = watches
        #: Cleared while a snapshot is restored into an empty database, because SQLite locks the file meanwhile.
        self._is_filled = asyncio.Event()
        self._is_filled.set()

    def _committed(self, tables: set[str] | None) -> None:
        self._watches.committed(tables)
        if tables is None:
            self.queries.schema_changed()

    def answer(self, query: bytes) -> bytes | Awaitable[bytes]:
        return self.queries.answer(query) if self._is_filled.is_set() else self._answer_later(query)

    async def _answer_later(self, query: bytes) -> bytes:
        await self._is_filled.wait()
        answer = self.queries.answer(query)
        return await answer if inspect.isawaitable(answer) else answer

    async def restore(self, pieces: Any) -> None:
        await self.digests.abandon_slice()
        self.queries.end_transactions()
        if not self.file.applied:
            self._is_filled.clear()
        try:
            self.leader.forget_transaction()
            self._committed(None)
            await self.writer.on_thread(lambda: self.writer.replace_content(lambda: restore(self.file, pieces)))
        finally:
            self._committed(None)
            self._is_filled.set()

    async def close(self) -> None:
        self.leader.stop_timer()
        self.queries.close()
        await self.digests.abandon_slice()
        await in_thread(self.writer.close)
