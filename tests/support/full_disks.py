"""Fills a small file system, as another process would."""

import shutil
from contextlib import suppress
from pathlib import Path


def fill(disk: Path, left: int = 0) -> Path:
    """Leaves `left` bytes free, and returns the file that has taken the rest."""
    filler = disk / "filler"
    with suppress(OSError), filler.open("ab", buffering=0) as file:
        while (free := shutil.disk_usage(disk).free) > left:
            file.write(bytes(min(free - left, 1 << 20)))
    return filler
