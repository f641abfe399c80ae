"""The digest callback of `SqliteStore` (S25, state digests).

Commands wait while the callback runs, and a row may be large or on a slow disk. So a slice takes at least two log
entries. The first pins a read transaction at its index, and starts a thread that reads the slice while commands
continue. The last collects the hashes, and the leader appends it only once its own thread has finished.
"""

import asyncio
import contextlib
import sqlite3
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import msgpack

from ..._apply.digest_slice import FINER_PREFIX, DigestSlice
from ..._model.digests import StateDigest
from ..._util.cancel_scope import shielded
from ..._util.threads import in_thread, tell
from ..node.files import closing_on_error
from .digest_rows import Position, read_slice
from .file import connect

#: How long commands wait for the thread at one log entry, before the leader tries again with another entry.
_POLL_TIMEOUT_S: Final = 0.005
#: The first byte of a cursor, which is followed by the encoded `Position`.
_START: Final = b"s"
_POLL: Final = b"p"
_COLLECT: Final = b"c"
#: The leader puts this before the position to collect a slice without the planner's statistics, which each release of
#: SQLite writes in another order. A node that does not know the mark finds no such position, and abstains.
_WITHOUT_STATISTICS: Final = b"\xc1"
_STATISTICS_LABEL: Final = "table sqlite_stat1"


class SqlDigests:
    """Hashes the slices of one node's database."""

    def __init__(self, path: Path, has_changed_sqlite: Callable[[], bool] = lambda: False) -> None:
        self._path, self._has_changed_sqlite = path, has_changed_sqlite
        #: The latest slice: its encoded position, its entries, and the task that reads them.
        self._position: bytes | None = None
        self._slice = DigestSlice(b"")
        self._reading: asyncio.Task[StateDigest] | None = None
        self._progress = 0.0

    async def digest(self, cursor: bytes) -> StateDigest:
        """Performs one step of a pass. Everything applied so far must be committed to the file."""
        if cursor.startswith(FINER_PREFIX):
            return self._slice.finer(cursor)
        step, position = cursor[:1] or _START, cursor[1:].removeprefix(_WITHOUT_STATISTICS)
        if step == _START:
            await self._start(position)
        if self._reading is None or position != self._position:
            return StateDigest(None)  # this node missed the start of the slice
        if step == _COLLECT:
            digest = await shielded(self._reading)
            self._progress = digest.progress
            if cursor.startswith(_COLLECT + _WITHOUT_STATISTICS):
                return digest._replace(parts=[part for part in digest.parts or () if part.label != _STATISTICS_LABEL])
            return digest
        if step == _POLL:
            await asyncio.wait([self._reading], timeout=_POLL_TIMEOUT_S)
        collect = _COLLECT + _WITHOUT_STATISTICS if self._has_changed_sqlite() else _COLLECT
        return StateDigest([], (collect if self._reading.done() else _POLL) + position, self._progress, 0.0)

    async def _start(self, position: bytes) -> None:
        await self.abandon_slice()
        start = msgpack.decode(position, type=Position) if position else Position()
        if not position:
            self._progress = 0.0
        loop, is_pinned, hashed = asyncio.get_running_loop(), asyncio.Event(), DigestSlice(position)

        def read() -> StateDigest:
            db = self._pinned_connection()  # on the thread that closes it, even if the caller is cancelled
            tell(loop, is_pinned.set)
            return _hash_slice(db, start, hashed)

        self._position, self._slice = position, hashed
        self._reading = asyncio.create_task(in_thread(read))
        self._reading.add_done_callback(lambda _: is_pinned.set())
        await is_pinned.wait()

    def _pinned_connection(self) -> sqlite3.Connection:
        """Opens a connection that keeps seeing the current content."""
        with closing_on_error(connect(self._path)) as db:
            db.execute("PRAGMA query_only = ON")
            db.execute("BEGIN")
            db.execute("PRAGMA schema_version").fetchall()
        return db

    async def abandon_slice(self) -> None:
        """Waits until no thread reads the file. Called before it is restored or closed."""
        if self._reading is not None:
            await asyncio.wait([self._reading])
            if not self._reading.cancelled():
                self._reading.exception()  # only of interest if the slice is collected
            self._reading = None


def _hash_slice(db: sqlite3.Connection, start: Position, hashed: DigestSlice) -> StateDigest:
    started = time.thread_time()
    with contextlib.closing(db):
        following, progress = read_slice(db, start, hashed)
    cursor = b"" if following is None else _START + msgpack.encode(following)
    return StateDigest(hashed.parts(), cursor, progress, time.thread_time() - started)
