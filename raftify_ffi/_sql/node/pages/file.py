"""One node's committed file, and the threads that use it."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from ...._errors import Closed
from ..workers import Workers
from .native import Applied, Database

T = TypeVar("T")


class PageFile:
    """The open file. Apart from `on_thread`, its methods block on disk I/O."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.workers = Workers()
        self.is_closing = False
        self._in_use = threading.Lock()
        status = self.database.status()
        self.size_bytes = status.used_bytes
        #: The data has not changed since this index. It is never too low while readers can see a change.
        self.changed_at = status.applied

    async def on_thread(self, work: Callable[[], T]) -> T:
        """Runs work that writes to the file or the overlay. `close` waits for it."""

        def run() -> T:
            with self._in_use:
                if self.is_closing:
                    raise Closed("the node is stopping")
                return work()

        return await self.workers.run(run)

    def apply(self, entries: Sequence[tuple[int, bytes]], *, quick: bool = False) -> Applied:
        before, self.changed_at = self.changed_at, entries[-1][0]
        try:
            applied = self.database.apply(entries, quick=quick)
        except BaseException:
            self.changed_at = before
            raise
        self.changed_at, self.size_bytes = applied.changed_at or before, applied.used_bytes
        return applied

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.changed_at = sys.maxsize
        self.database.restore(chunks)
        status = self.database.status()
        self.changed_at, self.size_bytes = status.applied, status.used_bytes

    def close(self, close_writer: Callable[[], None]) -> None:
        self.is_closing = True
        self.workers.close()
        with self._in_use:
            close_writer()
            self.database.close()
