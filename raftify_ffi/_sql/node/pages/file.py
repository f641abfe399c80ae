"""One node's committed file, and the threads that use it."""

import sys
from collections.abc import Callable, Iterable, Sequence

from ..workers import Workers
from .native import PAGE_BYTES, Applied, Database


class PageFile:
    """The open file. Its methods block on disk I/O."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.workers = Workers()
        status = self.database.status()
        #: The size of the pages in use, and of all pages.
        self.size_bytes, self.total_bytes = status.used_bytes, status.page_count * PAGE_BYTES
        #: The data has not changed since this index. It is never too low while readers can see a change.
        self.changed_at = status.applied

    def apply(self, entries: Sequence[tuple[int, bytes]], *, quick: bool = False) -> Applied:
        """Applies at least one entry, or all of them with `quick`."""
        before, self.changed_at = self.changed_at, entries[-1][0]
        try:
            applied = self.database.apply(entries, quick=quick)
        except BaseException:
            self.changed_at = before
            raise
        self.changed_at, self.size_bytes = applied.changed_at or before, applied.used_bytes
        # This saves a call for quick batches. The file grows only when it has no free pages.
        self.total_bytes = (
            max(self.total_bytes, self.size_bytes) if quick else self.database.status().page_count * PAGE_BYTES
        )
        return applied

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.changed_at = sys.maxsize
        self.database.restore(chunks)
        status = self.database.status()
        self.changed_at, self.size_bytes = status.applied, status.used_bytes
        self.total_bytes = status.page_count * PAGE_BYTES

    def close(self, close_writer: Callable[[], None]) -> None:
        self.workers.close()
        with self.workers.writing:
            close_writer()
            self.database.close()
