"""Measures the most resident memory that this process has used."""

import resource
import sys
from contextlib import suppress
from pathlib import Path

from .._util.allocator import release_free_memory


def reset_peak_memory() -> None:
    """Only Linux can do this. Elsewhere the peak includes everything that the process did before."""
    release_free_memory()
    with suppress(OSError):
        Path("/proc/self/clear_refs").write_bytes(b"5")


def peak_memory() -> int:
    """Returns it in bytes."""
    with suppress(OSError):
        for line in Path("/proc/self/status").read_bytes().splitlines():
            if line.startswith(b"VmHWM:"):
                return int(line.split()[1]) * 1024

    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
