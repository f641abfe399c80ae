"""The database of a node whose log carries pages."""

import asyncio
import contextlib
import hashlib
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from ...._apply.applier import MachineStopped
from ...._apply.faults import LocalFault
from ...._errors import Closed, DiskFull, Refused
from ...._formats import PREPARED_SQL_FORMAT
from ...._model.digests import DigestPart, StateDigest
from ...._model.store_interface import Apply, Batch, Host
from ...._model.store_requests import ENTRY
from ...._util.threads import in_thread, tell
from ...errors import NOT_PREPARED
from ..files import closing_on_error, open_in_thread
from ..limits import Watchdog, WriteLimits
from ..open_database import OpenDatabase, StoreSettings
from ..queries import Queries
from ..watches import Watches
from .barriers import Barriers
from .disk import DiskKeeper, open_when_there_is_room
from .file import PageFile
from .leader import PageLeader
from .library import Damaged, NeedsThread
from .native import Applied, Connection, Database, Reader, Snapshot
from .reader import PageReader
from .reindex import rebuild_computed_indexes

#: The first bytes of an entry.
PAGES_PREFIX: Final = b"\xc1P"
_FRAGMENT_BYTES: Final = 1 << 20
_CHUNK_BYTES: Final = 4 << 20
#: Commands wait while the pages of one slice are hashed.
_SLICE_PAGES: Final = 512
#: The first byte of a digest's cursor, which is followed by a page number.
_CURSOR_PREFIX: Final = b"P"


class PageDatabase(OpenDatabase):
    """Copies the pages of every entry into this node's file."""

    def __init__(self, file: PageFile, settings: StoreSettings, watches: Watches, host: Host) -> None:
        self.file = file
        self.watchdog = Watchdog()
        self._on_connect, limits = settings.on_connect, settings.limits
        self._on_damage = partial(tell, asyncio.get_running_loop(), host.fail)
        self._writer = self._with_user_functions(file.database.writer())
        self.leader = PageLeader(file, self._writer, limits, self.watchdog, host)

        def open_reader() -> Reader:
            return self._with_user_functions(file.database.reader())

        def connect() -> PageReader:
            return PageReader(open_reader(), limits, self.watchdog, self._on_damage)

        barriers = Barriers(file.database, settings, host.addr, open_reader)
        queries = Queries(connect, lambda: file.changed_at, limits, self.watchdog, file.workers, barriers.answer)
        super().__init__(queries, watches)
        self._disk = DiskKeeper(file, settings.path, host, self.queries.end_old_reads)

    @classmethod
    async def open(
        cls,
        settings: StoreSettings,
        watches: Watches,
        host: Host,
        reserve_bytes: int,
        convert: Callable[[Database], Awaitable[None]] | None,
        is_running: Callable[[], bool],
    ) -> PageDatabase:
        """`convert` turns a statement-based file into pages.

        A running node waits if the disk is full. It has just closed the file to change its mode, and another process may
        have taken the space of the write-ahead log's index.
        """
        path, max_entry_bytes = settings.path, host.max_proposal_size
        fragment_bytes = min(_FRAGMENT_BYTES, max_entry_bytes // 2)
        open_file = partial(Database, path, settings.limits, fragment_bytes, max_entry_bytes, reserve_bytes)
        database = await open_when_there_is_room(lambda: open_in_thread(open_file), path, host, is_running)
        with closing_on_error(database):
            if database.backup is not None:
                host.warn(f"{path} was damaged, so the node rebuilds it; the old file is {database.backup}")
            if convert is not None:
                await convert(database)
            return cls(PageFile(database), settings, watches, host)

    async def reindex(self) -> list[str]:
        """Completes the conversion of a statement-based file, and returns warnings."""
        with (
            self.watchdog.watching(self._writer, lambda: "stopping" if self.leader.is_interrupted else ""),
            self._writer.ignoring_pool(),
        ):
            return await self.file.workers.write(partial(rebuild_computed_indexes, self.file, self._writer))

    def _with_user_functions[C: Connection](self, connection: C) -> C:
        with closing_on_error(connection), connection.ignoring_pool():  # this may be the event loop
            if self._on_connect is not None:
                self._on_connect(connection)
        return connection

    @property
    def applied_index(self) -> int:
        return self.file.database.status().applied

    @property
    def size_bytes(self) -> int:
        return self.file.size_bytes

    def apply(self, batch: Batch) -> Apply | Awaitable[Apply]:
        if batch.format < PREPARED_SQL_FORMAT:
            return _reject_unprepared
        data = batch.data
        entries = [(index, data[at : at + size]) for index, at, size, _, _ in ENTRY.iter_unpack(batch.table)]
        try:
            return _replies(self._applied(self.file.apply(entries, quick=True)))
        except NeedsThread, DiskFull:
            return self._apply_later(entries)
        except Exception as error:
            return failing_apply(error)

    async def _apply_later(self, entries: Sequence[tuple[int, bytes]]) -> Apply:
        results: list[bytes] = []
        try:
            while rest := entries[len(results) :]:
                results += self._applied(await self._disk.write(partial(self.file.apply, rest)))
        except Exception as error:
            if self.leader.is_interrupted and isinstance(error, (Closed, DiskFull)):
                raise MachineStopped from error  # the log still has the entries
            return failing_apply(error)
        return _replies(results)

    def _applied(self, applied: Applied) -> list[bytes]:
        self._committed(None if applied.tables is None else set(applied.tables))
        return applied.results

    def interrupt(self) -> None:
        super().interrupt()
        self._disk.stop()

    def reached(self, index: int) -> None:
        try:
            self.file.database.reached(index)
        except DiskFull:
            # A backup must work on a full disk. An older stamp is safe, because no page has changed
            # since. At worst, the next start restores a snapshot that it would not have needed.
            return
        except Exception as error:  # a node survives a failed snapshot, but the file is unusable after a failed write
            self._on_damage(error)
            raise

    def snapshot(self) -> SnapshotChunks:
        return SnapshotChunks(self.file.database.snapshot(), self._disk, self._on_damage)

    async def digest(self, cursor: bytes) -> StateDigest:
        if cursor and not cursor.startswith(_CURSOR_PREFIX):
            return StateDigest(None)  # the pass began while the log carried statements
        return await self.file.workers.write(partial(self._hash_slice, int(cursor[1:] or 1)))

    def _hash_slice(self, first: int) -> StateDigest:
        started = time.thread_time()
        with contextlib.closing(self.file.database.snapshot()) as snapshot:
            pages = snapshot.page_count
            count = max(0, min(_SLICE_PAGES, pages - first + 1))
            hashes = snapshot.page_hashes(first, count) if count else b""
        following = first + _SLICE_PAGES
        part = DigestPart(f"pages {first} to {following - 1}", hashlib.sha256(b"%d %b" % (pages, hashes)).digest())
        cursor = b"%b%d" % (_CURSOR_PREFIX, following) if following <= pages else b""
        return StateDigest([part], cursor, min(1.0, following / max(pages, 1)), time.thread_time() - started)

    async def _replace_content(self, chunks: Iterable[bytes]) -> None:
        await self.leader.discard()
        await self._disk.restore(chunks)

    async def _close_file(self) -> None:
        self._disk.close()
        await in_thread(partial(self.file.close, self._writer.close))


def try_on_connect(on_connect: Callable[[Connection], object], limits: WriteLimits) -> None:
    """Calls the function on an empty database. If it first failed at the switch, all nodes would stop together."""
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.closing(Database(Path(directory, "empty.db"), limits)) as database,
        contextlib.closing(database.reader()) as reader,
    ):
        on_connect(reader)


def _replies(results: list[bytes]) -> Apply:
    remaining = iter(results)
    return lambda _command: next(remaining)


def failing_apply(error: Exception) -> Apply:
    """Returns the function for a batch that was not applied. It stops the node at the first command."""

    def fail(_command: bytes) -> bytes:
        raise LocalFault(str(error)) from error

    return fail


def _reject_unprepared(_command: bytes) -> bytes:
    raise Refused("the write had no effect, because the cluster was still starting; retry it", code=NOT_PREPARED)


class SnapshotChunks(AsyncIterator[bytes]):
    """Yields a snapshot. It is checked against its checksum as it is read."""

    def __init__(self, snapshot: Snapshot, disk: DiskKeeper, on_damage: Callable[[Exception], object]) -> None:
        self._snapshot, self._disk, self._on_damage = snapshot, disk, on_damage
        disk.open_snapshots.add(snapshot)

    async def __anext__(self) -> bytes:
        try:
            if chunk := await in_thread(partial(self._snapshot.read, _CHUNK_BYTES)):
                return chunk
        except Damaged as error:
            self._on_damage(error)
            raise
        raise StopAsyncIteration

    async def aclose(self) -> None:
        try:
            await in_thread(self._snapshot.close)
        finally:
            self._disk.open_snapshots.discard(self._snapshot)
