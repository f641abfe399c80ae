"""Manages the memory of a restore. One that runs out must fail while the process can still report it."""

from __future__ import annotations

import errno
import mmap
from typing import Final

#: Enough for a thread's stack, a chunk and the objects that are decoded from one row.
_HEADROOM_BYTES: Final = 12 << 20
#: Enough to log the failure and shut down.
_RESERVE_BYTES: Final = 4 << 20


def reserve(size: int = _RESERVE_BYTES) -> mmap.mmap:
    """Maps memory that counts towards the limits of the process, but uses no RAM. Raises `MemoryError` if it cannot."""
    try:
        return mmap.mmap(-1, size, access=mmap.ACCESS_COPY)
    except OSError as error:
        if error.errno != errno.ENOMEM:
            raise
    raise MemoryError


def check_headroom() -> None:
    """Raises `MemoryError` shortly before small allocations fail, which would abort the engine or hang a new thread."""
    reserve(_HEADROOM_BYTES).close()
