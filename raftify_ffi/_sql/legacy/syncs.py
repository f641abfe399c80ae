"""Incremental syncing of files that SQLite has open.

SQLite writes a lot of data without syncing, and then syncs it all in one go. That blocks the logs of all nodes on the
same disk until the data is written. To avoid this, the files are also synced while SQLite is writing.
"""

import contextlib
import errno
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..._util.threads import start_daemon

#: The seconds between two syncs of `synced_meanwhile`.
_SYNC_INTERVAL_S: Final = 0.02


class OpenFile:
    """A file that SQLite has open in this process.

    It is synced through SQLite's own descriptor, because closing one of ours would release all of this process's locks
    on the file.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        #: The descriptor that was found last.
        self._descriptor = -1

    def sync(self) -> None:
        """Syncs the file. Does nothing if it is missing, or on systems that cannot list a process's descriptors.

        The system reports a failed sync only once for each descriptor, so SQLite's next sync would not notice it.
        """
        try:
            wanted = os.stat(self._path)
            if not self._is(self._descriptor, wanted):
                numbers = (int(name) for name in os.listdir("/dev/fd") if name.isdigit())
                self._descriptor = next((number for number in numbers if self._is(number, wanted)), -1)
        except OSError:
            return
        if self._descriptor < 0:
            return
        try:
            os.fsync(self._descriptor)
        except OSError as error:
            # Another thread may have closed the descriptor, and opened something else.
            if error.errno not in (errno.EBADF, errno.EINVAL):
                raise

    @staticmethod
    def _is(descriptor: int, wanted: os.stat_result) -> bool:
        try:
            return os.path.samestat(os.fstat(descriptor), wanted)
        except OSError:
            return False


@contextlib.contextmanager
def synced_meanwhile(path: Path) -> Iterator[None]:
    """Syncs this file periodically while the block runs. A failure is raised after the block."""
    file = OpenFile(path)
    ended = threading.Event()
    failures: list[OSError] = []
    syncing = threading.Lock()

    def sync() -> None:
        while not ended.wait(_SYNC_INTERVAL_S):
            with syncing:
                try:
                    file.sync()
                except OSError as error:
                    return failures.append(error)

    with contextlib.suppress(RuntimeError):  # the process is exiting, or has too many threads
        start_daemon(sync, "raftify-sqlite")
    try:
        yield
    finally:
        ended.set()
    with syncing:
        if failures:
            raise failures[0]
