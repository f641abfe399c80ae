"""Checkpoints, which move pages from SQLite's write-ahead log (WAL) into the database. They sync the disk, so they run
on threads while commands continue.

SQLite resets the WAL only if a transaction begins after every page has been moved, which never happens under steady
load. So once the WAL is large, commands are blocked for one checkpoint. To keep that one short, several others run back
to back before it. Each moves only the pages written during the previous one, until one is short enough that commands
can wait for the next.

A reader also prevents the reset. So once the WAL exceeds `max_wal_bytes`, commands are blocked while the node ends its
own readers and truncates it.
"""

import contextlib
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from ..._errors import StorageError
from ..._util.threads import start_daemon
from .file import PAGE_BYTES, connect
from .syncs import OpenFile

#: The seconds between two checkpoints.
_INTERVAL_S: Final = 1.0
#: The WAL size in pages (64 MB) above which commands wait for it to be emptied.
_LARGE_WAL_PAGES: Final = 16384
#: The WAL size in pages (256 MB) above which commands wait however long it takes, because the disk is too busy for a
#: short checkpoint.
_HUGE_WAL_PAGES: Final = 65536
#: The target duration in seconds of a blocking checkpoint, and the maximum number of checkpoints leading up to it.
_SHORT_CHECKPOINT_S: Final = 0.1
_MAX_ATTEMPTS: Final = 8
#: How long commands wait for readers to leave a full WAL, and the pause between attempts to truncate it.
_TRUNCATE_TIMEOUT_S: Final = 2.0
_TRUNCATE_RETRY_DELAY_S: Final = 0.01


class Checkpoints:
    """The checkpoints of one file."""

    def __init__(self, path: Path, max_wal_bytes: int, on_failure: Callable[[Exception], object]) -> None:
        """`on_failure` must stop the node. It is called on a thread."""
        self._path, self._on_failure = path, on_failure
        self._not_before = time.monotonic() + _INTERVAL_S
        self._running = False
        #: Held while a checkpoint runs.
        self._in_use = threading.Lock()
        self._closed = False
        #: The number of pages in the write-ahead log at the last checkpoint.
        self._pages = 0
        self._limit = _LARGE_WAL_PAGES
        self._max_pages = max_wal_bytes // PAGE_BYTES
        #: The size in pages above which the log is full. It is raised if a reader cannot be ended.
        self._full_pages = self._max_pages
        self._database = OpenFile(path)
        #: The seconds that the last checkpoint took.
        self._took = 0.0

    def written(self) -> None:
        """Starts a checkpoint in the background, if one is due."""
        if self._running or time.monotonic() < self._not_before:
            return
        self._running = True
        try:
            start_daemon(self._run_in_background, "raftify-sqlite")
        except RuntimeError:
            self._running = False  # the process is exiting, or has too many threads

    def _run_in_background(self) -> None:
        try:
            for _ in range(_MAX_ATTEMPTS):
                self.make()
                if self._pages <= self._limit or self._took < _SHORT_CHECKPOINT_S:
                    break
        finally:
            self._not_before = time.monotonic() + _INTERVAL_S
            self._running = False

    @property
    def is_overdue(self) -> bool:
        """Whether commands must wait for `empty_log`, so that the write-ahead log can be reset."""
        if self._pages > self._full_pages:
            return True
        if self._running or self._pages <= self._limit:
            return False
        return self._took < _SHORT_CHECKPOINT_S or self._pages > _HUGE_WAL_PAGES

    def make(self) -> None:
        """Checkpoints the pages of all commands so far. Blocks on disk I/O."""
        with self._in_use:
            if self._closed:
                return
            begun = time.monotonic()
            with (
                self._stopping_on_io_error(),
                contextlib.closing(connect(self._path)) as db,
                contextlib.closing(connect(self._path)) as reader,
            ):
                # Before SQLite 3.51.3, a checkpoint can corrupt the database if a write resets the log as it starts.
                # A reader either prevents that reset, or, if the log is already empty, prevents the checkpoint.
                reader.executescript("BEGIN; PRAGMA schema_version")
                _, self._pages, moved = db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
                self._full_pages = min(self._full_pages, self._pages + self._max_pages)
                # A long read transaction can prevent pages from being moved.
                self._limit = _LARGE_WAL_PAGES if moved == self._pages else 2 * self._pages
                # SQLite syncs the database only when a checkpoint reaches the end of the log. Under load that is the
                # blocking checkpoint, which would then have to sync every page.
                self._database.sync()
            self._took = time.monotonic() - begun

    @contextlib.contextmanager
    def _stopping_on_io_error(self) -> Iterator[None]:
        """After any other error, such as a full disk, a later checkpoint moves the pages."""
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            if isinstance(error, OSError) or str(error) == "disk I/O error":
                text = (
                    f"{self._path}: a checkpoint has failed ({error}), so the disk may have lost some writes; check the "
                    "disk, move the file away with its -wal and -shm files, and restart the node, which rebuilds it"
                )
                self._on_failure(StorageError(text, path=str(self._path)))

    def empty_log(self, truncate: Callable[[], bool], end_old_reads: Callable[[], None]) -> None:
        """Checkpoints all pages while no command is running. The next transaction then resets the write-ahead log,
        unless someone is reading. A full log is truncated instead."""
        self.make()
        with self._in_use:
            if self._pages > self._full_pages:
                deadline = time.monotonic() + _TRUNCATE_TIMEOUT_S
                while not truncate():
                    if time.monotonic() > deadline:  # another process is reading, or a snapshot is being copied
                        self._full_pages = self._pages + self._max_pages
                        return
                    end_old_reads()
                    time.sleep(_TRUNCATE_RETRY_DELAY_S)
                self._pages, self._limit, self._full_pages = 0, _LARGE_WAL_PAGES, self._max_pages
            elif self._limit == _LARGE_WAL_PAGES:
                self._pages = 0

    def exclusively(self, work: Callable[[], object]) -> None:
        """Runs work while no checkpoint does."""
        with self._in_use:
            work()

    def close(self) -> None:
        """Waits for a running checkpoint to finish, and prevents further ones."""
        with self._in_use:
            self._closed = True
