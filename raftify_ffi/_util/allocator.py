"""Manages the memory of the process.

It makes glibc return freed memory to the system. With another C library, that does nothing. It also
keeps a reserve, so that a restore that runs out of memory fails while the process can still report it.
"""

import ctypes
import errno
import mmap
import threading
from contextlib import suppress
from typing import Final

# The parameters of `mallopt`.
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_LARGE_BUFFER_BYTES: Final = 2 << 20
_SMALL_STACK_BYTES: Final = 2 << 20

#: Enough for a thread's stack, a chunk and the objects that are decoded from one row.
_HEADROOM_BYTES: Final = 12 << 20
#: Enough to log the failure and shut down.
_RESERVE_BYTES: Final = 4 << 20


def release_free_memory() -> None:
    """Returns the memory that is free now, such as a restore's buffers."""
    with suppress(AttributeError):  # only glibc has it
        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))


def unmap_large_buffers() -> None:
    """Returns every large buffer as soon as it is freed, in the whole process.

    By default glibc keeps freed buffers of up to 32 MiB, in a separate heap for each thread. A few large commands would
    then cost a node hundreds of megabytes permanently.
    """
    with suppress(AttributeError):  # only glibc has it
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BUFFER_BYTES)
        mallopt(_M_TRIM_THRESHOLD, 2 * _LARGE_BUFFER_BYTES)


def use_small_threads() -> None:
    """Gives the threads that start from now on a small stack, and no heap of their own. A thread's heap stays mapped at
    its peak size, and `RLIMIT_DATA` counts that and the whole stack.
    """
    threading.stack_size(_SMALL_STACK_BYTES)
    with suppress(AttributeError):  # only glibc has it
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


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
