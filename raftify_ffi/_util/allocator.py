"""Makes glibc return freed memory to the system. With another C library, or without ctypes, nothing happens."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

# The parameters of `mallopt`.
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_LARGE_BUFFER_BYTES: Final = 2 << 20


def release_free_memory() -> None:
    """Returns the memory that is free now, such as a restore's buffers."""
    with suppress(ImportError, AttributeError, OSError):
        import ctypes

        ctypes.CDLL(None).malloc_trim(ctypes.c_size_t(0))


def unmap_large_buffers() -> None:
    """Returns every large buffer as soon as it is freed, in the whole process.

    By default glibc keeps freed buffers of up to 32 MiB, in a separate heap for each thread. A few large commands would
    then cost a node hundreds of megabytes permanently.
    """
    with suppress(ImportError, AttributeError, OSError):
        import ctypes

        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BUFFER_BYTES)
        mallopt(_M_TRIM_THRESHOLD, 2 * _LARGE_BUFFER_BYTES)
