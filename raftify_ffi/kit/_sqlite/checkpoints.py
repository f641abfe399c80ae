"""Checkpoints: the way of pages from SQLite's write-ahead log into the database. They sync the disk, so they
are made on threads, while commands go on.

SQLite begins its write-ahead log anew only if a transaction begins when every page has been moved. Under a
steady load that never happens by itself. So once the log has become large, commands wait for a checkpoint.
Others are made right before it, one after the other. Each has to move only what was written during the one
before, until the last is so short that commands can wait for the next.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading
import time
from pathlib import Path
from typing import Final

from ..._util.threads import start_daemon
from .file import connect
from .syncs import OpenFile

#: The seconds between two checkpoints.
_PACE: Final = 1.0
#: The number of pages in the write-ahead log, 64 MB, from which on commands wait for it to be emptied.
_LARGE: Final = 16384
#: The number of pages, 256 MB, from which on they wait for however long it takes: the disk is too busy for a
#: short checkpoint.
_HUGE: Final = 65536
#: The seconds that a checkpoint may take for which commands wait, and the most that are made right before it.
_SHORT: Final = 0.1
_TRIES: Final = 8


class Checkpoints:
    """The checkpoints of one file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._not_before = time.monotonic() + _PACE
        self._going_on = False
        #: Held while a checkpoint is made.
        self._in_use = threading.Lock()
        self._closed = False
        #: The number of pages in the write-ahead log at the last checkpoint.
        self._pages = 0
        self._limit = _LARGE
        self._database = OpenFile(path)
        #: The seconds that the last checkpoint took.
        self._took = 0.0

    def written(self) -> None:
        """Begins a checkpoint beside the commands, if it is time for one."""
        if self._going_on or time.monotonic() < self._not_before:
            return
        self._going_on = True
        try:
            start_daemon(self._beside, "raftify-sqlite")
        except RuntimeError:
            self._going_on = False  # the program ends, or has too many threads

    def _beside(self) -> None:
        try:
            for _ in range(_TRIES):
                self.make()
                if self._pages <= self._limit or self._took < _SHORT:
                    break
        finally:
            self._not_before = time.monotonic() + _PACE
            self._going_on = False

    @property
    def is_overdue(self) -> bool:
        """Whether commands have to wait for `begin_anew`, so that the write-ahead log can begin anew."""
        if self._going_on or self._pages <= self._limit:
            return False
        return self._took < _SHORT or self._pages > _HUGE

    def make(self) -> None:
        """Moves the pages of all commands so far. Blocks on the disk."""
        with self._in_use:
            if self._closed:
                return
            begun = time.monotonic()
            # A full or broken disk is told by the next command.
            with contextlib.suppress(sqlite3.Error), contextlib.closing(connect(self._path)) as db:
                _, self._pages, moved = db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
                # A program that reads in one long transaction keeps pages where they are.
                self._limit = _LARGE if moved == self._pages else 2 * self._pages
                # SQLite syncs the database only with a checkpoint that reaches the end of the log. Under load
                # that is the one for which commands wait, and it would have all pages to sync.
                self._database.sync()
            self._took = time.monotonic() - begun

    def begin_anew(self) -> None:
        """Moves all pages while no command runs. The write-ahead log begins anew with the next transaction,
        unless another program is reading."""
        self.make()
        if self._limit == _LARGE:
            self._pages = 0

    def close(self) -> None:
        """Lets a checkpoint that is going on end, and makes no others."""
        with self._in_use:
            self._closed = True
