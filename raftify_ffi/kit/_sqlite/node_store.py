"""The `Store` through which a node calls an `SqliteStore`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

from ..._model.digests import StateDigest
from ..._model.prepare import PrepareBatch, Verdict
from ..._model.store import Answer
from ..._model.store_interface import Apply, Batch, Digests, Prepare, Quota, Store
from ..._model.store_kind import SQL_STORE, sqlite_version_hash
from ..._replicated.formats import NEWEST_FORMAT, SQL_FORMAT
from ..._util.threads import in_thread
from .format import read_entry
from .limits import WriteLimits
from .open_database import OpenDatabase
from .watches import Watches

#: Nodes compare their states only while they all have the same number.
_DIGEST_VERSION: Final = 1


class SqlNodeStore(Store, Digests, Quota, Prepare):
    """One node's use of a database file. It is separate from `SqliteStore`, which applications subclass and pickle."""

    kind = SQL_STORE
    activates_versions = True
    is_durable = True
    digest_version = _DIGEST_VERSION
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
        from .statements.database import StatementDatabase

        self._opened = await StatementDatabase.open(
            self._path, self._sqlite, self._versions, self._limits, self.watched, self.host
        )
        self._on_opened(self._opened)
        return self._opened.applied_index

    async def close(self) -> None:
        closing, self._opened = self._opened, None
        if closing is not None:
            self._on_opened(None)
            await closing.close()

    async def _reset_diverged(self, command: bytes, backup: Path) -> bool:
        if (entry := read_entry(command)) is None or entry.keeps_counters:
            return False  # release 0.2.0 did not log it (`zeroed_changes.py`)
        from .statements.copies import save_and_reset

        await self.close()
        await in_thread(lambda: save_and_reset(self._path, backup))
        return True

    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        database = self._database
        database.leader.forget_transaction()
        return database.apply(batch)

    def query(self, data: bytes) -> Answer:
        return self._query(data)

    def reached(self, index: int) -> None:
        self._database.reached(index)

    def snapshot(self) -> AsyncIterator[bytes]:
        return self._database.snapshot()

    async def restore_chunks(self, chunks: Any) -> None:
        await self._database.restore(chunks)

    async def digest(self, cursor: bytes) -> StateDigest:
        return await self._database.digest(cursor)

    def state_size(self) -> int:
        return 0 if self._opened is None else self._opened.size_bytes

    def prepare(self, batch: PrepareBatch) -> Sequence[Verdict] | Awaitable[Sequence[Verdict]]:
        return self._database.leader.prepare(batch)

    def discard(self) -> Awaitable[None] | None:
        return None if self._opened is None else self._opened.leader.discard()

    def interrupt(self) -> None:
        if self._opened is not None:
            self._opened.leader.is_interrupted = True
