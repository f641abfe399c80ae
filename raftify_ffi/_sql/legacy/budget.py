"""Measures the memory and disk space that SQL uses, which `sqlite3` does not report."""

from __future__ import annotations

import contextlib
import ctypes
import math
import mmap
import os
import resource
import sqlite3
import sys
import threading
import time
from pathlib import Path
from typing import Final

from ..node.limits import DEADLINE_PASSED, WriteLimits

_SQLITE_LIMIT_LENGTH: Final = 0


def limit_values(db: sqlite3.Connection, size: int) -> None:
    """Limits the size of a string, blob or row."""
    if sys.version_info >= (3, 11):
        db.setlimit(_SQLITE_LIMIT_LENGTH, size)
    elif sys.implementation.name == "cpython":
        # Python 3.10 has no `setlimit`. Its connection object has the SQLite handle as its first field.
        with contextlib.suppress(OSError, AttributeError):
            library = ctypes.CDLL(getattr(sys.modules["_sqlite3"], "__file__", None))
            handle = ctypes.c_void_p.from_address(id(db) + object.__basicsize__)
            library.sqlite3_limit(handle, _SQLITE_LIMIT_LENGTH, size)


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
