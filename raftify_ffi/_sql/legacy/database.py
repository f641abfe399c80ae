"""The database of a node whose log carries statements."""

import asyncio
from collections.abc import Awaitable, Iterable
from functools import partial

from ..._model.digests import StateDigest
from ..._model.store_interface import Apply, Batch, Host
from ..._util.threads import in_thread, tell
from ..node.files import open_in_thread
from ..node.open_database import OpenDatabase, StoreSettings
from ..node.queries import Queries
from ..node.watches import Watches
from .budget import QueryMemory
from .copies import SnapshotChunks, remove_copies, restore
from .digests import SqlDigests
from .file import DatabaseFile
from .leader import StatementLeader
from .reader import StatementReader
from .writer import Writer


class StatementDatabase(OpenDatabase):
    """Runs every entry on this node's file."""

    def __init__(self, file: DatabaseFile, settings: StoreSettings, watches: Watches, host: Host) -> None:
        self.file, self._settings, self._host = file, settings, host
        limits = settings.limits
        self.digests = SqlDigests(file.path, self._has_changed_sqlite)
        fail = partial(tell, asyncio.get_running_loop(), host.fail)
        self.writer = writer = Writer(
            file, limits.max_wal_bytes, self._committed, lambda: self.queries.end_old_reads(), fail
        )
        self.leader = StatementLeader(writer, limits, host)
        connect = partial(StatementReader, file.path, limits, writer.watchdog, QueryMemory(limits.max_pool_memory))
        super().__init__(Queries(connect, lambda: file.changed_at, limits, writer.watchdog, writer.workers), watches)

    @classmethod
    async def open(cls, settings: StoreSettings, watches: Watches, host: Host, can_switch: bool) -> StatementDatabase:
        def open_file() -> DatabaseFile:
            file = DatabaseFile(settings.path, settings.sqlite, settings.versions, can_switch)
            remove_copies(settings.path)
            return file

        database = cls(await open_in_thread(open_file), settings, watches, host)
        database._warn_if_sqlite_is_unlisted()
        return database

    def _has_changed_sqlite(self) -> bool:
        return len({self.file.sqlite_of(self.file.version), *self._settings.versions.values()}) > 1

    def _warn_if_sqlite_is_unlisted(self) -> None:
        """The engine holds such a node back, but cannot name the setting that it lacks."""
        written, own = self.file.sqlite_of(self.file.version), self._settings.sqlite
        if self.file.applied and written not in self._settings.versions.values():
            self._host.warn(
                f"{self.file.path} was written by SQLite {written}, and this program has SQLite {own}, so the node "
                "applies no statements until the switch to pages. If it stays behind, list both versions on every "
                f'node, with --sql-setting versions={written},{own} or SqliteStore(…, versions=["{written}", "{own}"])'
            )

    @property
    def applied_index(self) -> int:
        return self.file.applied

    @property
    def size_bytes(self) -> int:
        return self.writer.size_bytes

    def apply(self, batch: Batch) -> Apply | Awaitable[Apply]:
        return self.writer.apply(batch.commands())

    def reached(self, index: int) -> None:
        self.writer.reached(index)

    def snapshot(self) -> SnapshotChunks:
        return SnapshotChunks(self.file.path)

    async def digest(self, cursor: bytes) -> StateDigest:
        return await self.digests.digest(cursor)

    async def _replace_content(self, chunks: Iterable[bytes]) -> None:
        await self.digests.abandon_slice()
        await self.writer.on_thread(lambda: self.writer.replace_content(lambda: restore(self.file, chunks)))
        self._warn_if_sqlite_is_unlisted()

    async def _close_file(self) -> None:
        await self.digests.abandon_slice()
        await in_thread(self.writer.close)
