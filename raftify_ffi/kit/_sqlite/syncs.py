"""Syncs of files that SQLite has open.

SQLite writes much without a sync, and then syncs all of it at once. Until the disk has written that, the logs
of nodes on the same disk stand still. So the files are synced in between, beside SQLite.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..._util.threads import start_daemon

#: The seconds between two syncs of `synced_meanwhile`.
_PAUSE: Final = 0.02


class OpenFile:
    """A file that SQLite has open in this process.

    It is synced by SQLite's own descriptor. One of ours would give up all locks of this process on the file
    when it is closed.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        #: The descriptor that was found last.
        self._descriptor = -1

    def sync(self) -> None:
        """Syncs the file. If that fails, SQLite's next sync tells. Does nothing on a system that does not list
        its descriptors."""
        with contextlib.suppress(OSError):
            wanted = os.stat(self._path)
            if not self._is(self._descriptor, wanted):
                numbers = (int(name) for name in os.listdir("/dev/fd") if name.isdigit())
                self._descriptor = next((number for number in numbers if self._is(number, wanted)), -1)
            # Another thread may close the descriptor now. At worst another file is synced.
            os.fsync(self._descriptor)

    @staticmethod
    def _is(descriptor: int, wanted: os.stat_result) -> bool:
        try:
            return os.path.samestat(os.fstat(descriptor), wanted)
        except OSError:
            return False


@contextlib.contextmanager
def synced_meanwhile(path: Path) -> Iterator[None]:
    """Syncs this file again and again while the block runs."""
    file = OpenFile(path)
    ended = threading.Event()

    def sync() -> None:
        while not ended.wait(_PAUSE):
            file.sync()

    with contextlib.suppress(RuntimeError):  # the program ends, or has too many threads
        start_daemon(sync, "raftify-sqlite")
    try:
        yield
    finally:
        ended.set()
