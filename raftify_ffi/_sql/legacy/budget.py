"""Measures and limits the memory and disk space that SQL uses, which `sqlite3` does not report."""

import contextlib
import math
import mmap
import os
import resource
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Final

import msgspec
from msgspec import msgpack

from ..._errors import Refused
from ..._util.allocator import release_free_memory
from ..node.limits import DEADLINE_PASSED, RunningSql, WriteLimits

#: The memory of an encoded row besides its bytes.
_ROW_OVERHEAD_BYTES: Final = 112


def limit_values(db: sqlite3.Connection, size: int) -> None:
    """Limits the size of a string, blob or row."""
    db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, size)


def _proc_number(path: str, position: int) -> int:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return int(os.read(descriptor, 128).split()[position])
    finally:
        os.close(descriptor)


def resident_bytes() -> int:
    try:
        return _proc_number("/proc/self/statm", 1) * mmap.PAGESIZE
    except OSError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def written_bytes(thread_id: int, wal: Path | None = None) -> int:
    """Returns a counter of the bytes that a thread has written. Only Linux counts temporary files, too."""
    with contextlib.suppress(OSError):
        return _proc_number(f"/proc/self/task/{thread_id}/io", 3)
    with contextlib.suppress(OSError):
        return 0 if wal is None else wal.stat().st_size
    return 0


class Budget:
    """Measures the SQL that the current thread runs. `earlier` is the budget of the transaction's last statement."""

    def __init__(self, limits: WriteLimits, wal: Path, deadline: float | None, earlier: Budget | None = None) -> None:
        self._limits = limits
        self._wal = wal
        self._deadline = math.inf if deadline is None else deadline
        self._thread_id = threading.get_native_id()
        self.seconds: float = earlier.seconds if earlier else 0.0
        self.written: int = earlier.written if earlier else 0
        self._start = time.monotonic() - self.seconds
        self._written_before = written_bytes(self._thread_id, wal) - self.written
        self._memory_before = resident_bytes()

    def exceeded(self, written: int = 0) -> str:
        """Describes the limit that is exceeded, if any. `written` is a lower bound for the bytes written."""
        limits, now = self._limits, time.monotonic()
        self.seconds = now - self._start
        self.written = max(written, written_bytes(self._thread_id, self._wal) - self._written_before)
        if now > self._deadline:
            return DEADLINE_PASSED
        if self.seconds > limits.write_timeout:
            return limits.exceeded("write_timeout")
        if self.written > limits.max_write_bytes:
            return limits.exceeded("max_write_bytes")
        if resident_bytes() - self._memory_before > limits.max_write_memory:
            return limits.exceeded("max_write_memory")
        return ""


class EncodedRows:
    """The encoded rows of a result, limited to `limit` bytes."""

    def __init__(self, limit: int) -> None:
        self.rows: list[msgspec.Raw] = []
        self._limit = self._left = limit

    @property
    def size_bytes(self) -> int:
        return self._limit - self._left

    def take(self, cursor: sqlite3.Cursor) -> None:
        """Fetches all rows of a statement."""
        try:
            for row in cursor:
                encoded = msgpack.encode(row)
                self._left -= len(encoded)
                if self._left < 0:
                    raise Refused(
                        f"the answer has more than {self._limit >> 20} MB; ask for less at a time, with LIMIT",
                        code="sqlite3.DataError",
                    )
                self.rows.append(msgspec.Raw(encoded))
        finally:
            cursor.close()  # an unfinished statement would lock its tables


class QueryMemory:
    """Applies `max_pool_memory` to the running queries together. `sqlite3` cannot make one wait, or tell how much each
    has allocated. So once the process has grown too much, the query with the largest result fails."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        #: The results of the running queries, oldest first, and the resident memory when none was running.
        self._results: list[EncodedRows] = []
        self._before = 0
        self._is_exceeded = False

    @contextlib.contextmanager
    def counting(self, rows: EncodedRows, resident: int) -> Iterator[None]:
        with self._lock:
            self._before = self._before if self._results else resident
            self._results.append(rows)
        try:
            yield
        finally:
            if self._is_exceeded:  # otherwise the next largest would fail for the same memory
                self._is_exceeded = False
                rows.rows.clear()
                release_free_memory()
            with self._lock:
                self._results.remove(rows)

    def must_stop(self, rows: EncodedRows, resident: int) -> bool:
        with self._lock:
            results = sum(one.size_bytes for one in self._results)
            decoded = results + _ROW_OVERHEAD_BYTES * sum(len(one.rows) for one in self._results)
            is_full = max(resident - self._before, decoded) + results > self._limit  # each result is copied at its end
            must_stop = is_full and rows is max(self._results, key=lambda one: one.size_bytes, default=None)
            self._is_exceeded |= must_stop
            return must_stop


_stopped_by: Final[ContextVar[RunningSql | None]] = ContextVar("stopped_by", default=None)


@contextlib.contextmanager
def stopping_functions(watch: RunningSql) -> Iterator[None]:
    """Enables `raise_if_interrupted` in a block. Not for replaying entries, where a failed statement can be expected."""
    token = _stopped_by.set(watch)
    try:
        yield
    finally:
        _stopped_by.reset(token)


def raise_if_interrupted() -> None:
    """Called by slow SQL functions. SQLite notices an interruption only between rows, and one row can make many calls."""
    if (watch := _stopped_by.get()) is not None and watch.reason:
        raise sqlite3.OperationalError("interrupted")
