"""Snapshots of the database.

A snapshot is a copy of the file, made on a thread with SQLite's backup API while commands continue. It is read in a
transaction that began while no command was being applied, so it holds the state at exactly its index. It is checked for
corruption before the log may be compacted.
"""

import contextlib
import os
import sqlite3
import threading
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import IO, Final

from ..._errors import StorageError
from ..._util.threads import in_thread
from ..format import OWN_TABLE
from ..node.files import closing_on_error, sync_directory
from .file import PAGE_BYTES, DatabaseFile, connect, create_private, page_damage, remove
from .syncs import OpenFile, synced_meanwhile

#: The number of pages copied at a time (16 MB), and the size of a snapshot chunk.
_PAGES_PER_STEP: Final = 4096
_CHUNK_BYTES: Final = 4 << 20


def _temporary_path(path: Path, what: str) -> Path:
    """Returns the path of a temporary file next to the database."""
    return path.with_name(f"{path.name}-{what}")


def remove_copies(path: Path) -> None:
    """Removes temporary files left by a killed process."""
    for what in ("snapshot", "restore", "check"):
        remove(_temporary_path(path, what))


class SnapshotCancelled(Exception):
    """The snapshot was cancelled."""


class SnapshotChunks(AsyncIterator[bytes]):
    """Yields the chunks of a snapshot of the state at the time this object was created."""

    def __init__(self, path: Path) -> None:
        self._copy = _temporary_path(path, "snapshot")
        self._file: IO[bytes] | None = None
        #: Held while a thread works on the copy.
        self._in_use = threading.Lock()
        self._cancelled = False
        self._source = connect(path)
        with closing_on_error(self._source):
            self._source.execute("BEGIN")
            # The first read pins the transaction's view, so later writes are invisible to it.
            self._source.execute(f"SELECT * FROM {OWN_TABLE}").fetchall()

    async def __anext__(self) -> bytes:
        piece = await in_thread(self._next)
        if not piece:
            raise StopAsyncIteration
        return piece

    def _next(self) -> bytes:
        with self._in_use:
            if self._cancelled:
                raise SnapshotCancelled
            if self._file is None:
                self._make()
                self._file = open(self._copy, "rb")  # noqa: SIM115  (aclose() closes it)
            return self._file.read(_CHUNK_BYTES)

    def _make(self) -> None:
        remove(self._copy)
        create_private(self._copy)
        with open(self._copy, "wb") as written, contextlib.closing(connect(self._copy)) as copy:
            copy.execute("PRAGMA synchronous = OFF")
            copy.execute("PRAGMA journal_mode = OFF")
            begun = time.monotonic()

            def progress(*_: int) -> None:
                nonlocal begun
                if self._cancelled:
                    raise SnapshotCancelled
                # Sync incrementally, and leave the disk time for the Raft log in between. Otherwise the log's next
                # write would wait until all the pages are written.
                os.fsync(written.fileno())
                time.sleep(min(time.monotonic() - begun, 0.2))
                begun = time.monotonic()

            try:
                self._source.backup(copy, pages=_PAGES_PER_STEP, progress=progress)
            finally:
                self._source.close()
            check_intact(copy)

    async def aclose(self) -> None:
        self._cancelled = True
        await in_thread(self._close)

    def _close(self) -> None:
        with self._in_use:
            if self._file is not None:
                self._file.close()
            self._source.close()
            remove(self._copy)


def check_intact(db: sqlite3.Connection) -> None:
    """Raises if a copy is corrupt. Otherwise a corrupt snapshot would replace the logged commands."""
    db.execute("PRAGMA ignore_check_constraints = ON")
    if found := page_damage(db):
        raise sqlite3.DatabaseError(f"database disk image is malformed: {found}")


def restore(file: DatabaseFile, pieces: Iterable[bytes]) -> None:
    """Replaces the contents of the file with a snapshot. It uses one transaction, because other processes may have the
    file open. Blocks on disk I/O."""
    copy = _temporary_path(file.path, "restore")
    remove(copy)
    try:
        create_private(copy)
        with open(copy, "wb") as received, synced_meanwhile(copy):
            for piece in pieces:
                received.write(piece)
        database, log = OpenFile(file.path), OpenFile(file.path.with_name(f"{file.path.name}-wal"))

        def progress(*_: int) -> None:
            database.sync()
            log.sync()

        with contextlib.closing(connect(copy)) as source, file.released():
            if not file.applied:
                # Bypass the write-ahead log, so that each page is written only once. SQLite locks the file meanwhile,
                # which is harmless while it is empty. The pragma fails if another process has started reading.
                with contextlib.suppress(sqlite3.OperationalError):
                    file.db.execute("PRAGMA journal_mode = DELETE").fetchone()
            source.backup(file.db, pages=_PAGES_PER_STEP, progress=progress)
            file.db.execute("PRAGMA journal_mode = WAL").fetchone()
            with synced_meanwhile(file.path):
                file.db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        file.read_applied_index()
    finally:
        remove(copy)


def save_and_reset(path: Path, backup: Path) -> None:
    """Copies a closed database, and makes its node rebuild it. An existing backup is kept, because it is from before the
    first rebuild. Blocks on disk I/O."""
    try:
        with contextlib.closing(connect(path)) as db:
            if not backup.exists():
                _save(db, backup)
            db.execute(f"DELETE FROM {OWN_TABLE}")
    except (OSError, sqlite3.Error) as error:
        raise StorageError(
            f"{path} has diverged, and could not be saved as {backup} before it is rebuilt: {error}; free some disk "
            "space, or move the file away, and start the node again",
            path=str(backup),
        ) from error


def _save(db: sqlite3.Connection, backup: Path) -> None:
    partial = _temporary_path(backup, "partial")
    backup.parent.mkdir(mode=0o700, exist_ok=True)
    remove(partial)
    try:
        create_private(partial)
        with contextlib.closing(connect(partial)) as copy:
            db.backup(copy)
        partial.rename(backup)
    finally:
        remove(partial)
    for directory in backup.parents[:2]:
        sync_directory(directory)


def clear_file(path: Path) -> None:
    """Empties a closed database of either mode, which other processes may be reading. Blocks on disk I/O."""
    with contextlib.closing(sqlite3.connect(":memory:")) as empty, contextlib.closing(connect(path)) as db:
        empty.executescript(f"PRAGMA page_size = {PAGE_BYTES}; PRAGMA user_version = 0")
        empty.backup(db)
