"""A statement's result in the client. A small one is `Rows`, and one that came in batches is `SpooledRows`."""

import asyncio
import os
import tempfile
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from typing import IO, Any, Final

from ..._errors import StorageError
from ..format import Rows

#: Further batches go to a temporary file.
_MEMORY_BYTES: Final = 4 << 20
#: The most that stays in memory if that file cannot be written, for example in a read-only container.
_MAX_MEMORY_BYTES: Final = 64 << 20


class Activity:
    """Notes that the application reads spooled rows. As with a server-side cursor, its transaction is then not idle."""

    has_read = False
    #: Whether the transaction never counts as idle.
    is_constant = False


class Spool:
    """The encoded batches of one result.

    Its file has no name, and is closed when the spool is dropped. Each read gives its own offset, so a forked child and
    its parent can both read all of it.
    """

    def __init__(self, activity: Activity | None = None) -> None:
        self.activity = activity or Activity()
        #: Each batch, or its offset and length in the file.
        self._batches: list[bytes | tuple[int, int]] = []
        self._memory_bytes = self._file_bytes = 0
        self._file: IO[bytes] | None = None
        #: Why the file cannot be written, or an empty string.
        self._failure = ""

    def __len__(self) -> int:
        return len(self._batches)

    def __getitem__(self, position: int) -> bytes:
        batch = self._batches[position]
        if isinstance(batch, bytes):
            return batch
        assert self._file is not None
        return os.pread(self._file.fileno(), batch[1], batch[0])

    @property
    def size_bytes(self) -> int:
        return self._memory_bytes + self._file_bytes

    def add(self, batch: bytes) -> None:
        """Raises `StorageError` if there is no room for the batch."""
        if self.size_bytes + len(batch) > _MEMORY_BYTES and not self._failure:
            try:
                return self._write(batch)
            except OSError as error:
                self._failure = str(error.strerror or error)
        if self._failure and self._memory_bytes + len(batch) > _MAX_MEMORY_BYTES:
            raise StorageError(
                f"cannot write the result to a temporary file in {tempfile.tempdir or 'TMPDIR'} ({self._failure}); free "
                "some space there, set TMPDIR to another directory, or ask for less at a time, with LIMIT",
                path=tempfile.tempdir,
            )
        self._batches.append(batch)
        self._memory_bytes += len(batch)

    def _write(self, batch: bytes) -> None:
        if self._file is None:
            self._file = tempfile.TemporaryFile(prefix="raftify-rows-", buffering=0)  # noqa: SIM115
            weakref.finalize(self, self._file.close).atexit = False
        written = 0
        while written < len(batch):
            written += os.pwrite(self._file.fileno(), memoryview(batch)[written:], self._file_bytes + written)
        self._batches.append((self._file_bytes, written))
        self._file_bytes += written

    def discard(self) -> None:
        """Frees the batches of a failed transfer, because the traceback of its error can keep the spool alive."""
        self._batches.clear()
        if self._file is not None:
            self._file.close()

    def result(self, last: Rows, decode: Callable[[bytes], Rows]) -> Result:
        """Returns the result that ends with the batch `last`. `decode` decodes the earlier ones."""
        return SpooledRows(self, last, decode) if self._batches else last


class SpooledRows:
    """A complete result that is decoded one batch at a time. It has the same attributes as `Rows`."""

    def __init__(self, spool: Spool, last: Rows, decode: Callable[[bytes], Rows]) -> None:
        self._spool, self._last, self._decode = spool, last, decode
        self.columns, self.rowcount, self.lastrowid = last.columns, last.rowcount, last.lastrowid

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return _RowIterator(self, self._spool.activity)

    def batch(self, position: int) -> Rows | None:
        """Returns the rows of a batch, or None after the last."""
        if position < len(self._spool):
            self._spool.activity.has_read = True
            return self._decode(self._spool[position])
        return self._last if position == len(self._spool) else None


class _RowIterator(Iterator[tuple[Any, ...]]):
    """Unlike a generator, it continues after an exception such as `KeyboardInterrupt`, instead of ending early."""

    def __init__(self, result: SpooledRows, activity: Activity) -> None:
        self._activity = activity
        #: None at the end, so that a cursor that stays open does not keep the file.
        self._result: SpooledRows | None = result
        self._position = 0
        self._rows: deque[tuple[Any, ...]] = deque()

    def __next__(self) -> tuple[Any, ...]:
        while not self._rows:
            if self._result is None or (batch := self._result.batch(self._position)) is None:
                self._result = None
                raise StopIteration
            self._rows, self._position = deque(batch), self._position + 1
        self._activity.has_read = True
        return self._rows.popleft()


Result = Rows | SpooledRows


async def in_memory(result: Result) -> Rows:
    """Decodes all rows, and lets other tasks run between the batches."""
    if isinstance(result, Rows):
        return result
    rows, position = Rows((), result.columns, result.rowcount, result.lastrowid), 0
    while (batch := result.batch(position)) is not None:
        rows += batch
        position += 1
        await asyncio.sleep(0)
    return rows
