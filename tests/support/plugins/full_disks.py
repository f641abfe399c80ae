"""A pytest plugin with small file systems, and the fixture `filler`, which keeps them full."""

import errno
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.plugins.skips import need, not_applicable

_REFILL_INTERVAL_S = 0.005


@pytest.fixture
def small_disks(tmp_path: Path) -> Iterator[Callable[[int], Path]]:
    """Returns a function that creates a directory on a file system of that many MiB."""
    need("mount")
    disks: list[Path] = []

    def mount(size_mb: int) -> Path:
        disk = tmp_path / f"disk{len(disks) or ''}"
        disk.mkdir()
        command = ["mount", "-t", "tmpfs", "-o", f"size={size_mb}m", "tmpfs", disk]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode != 0:
            not_applicable(f"mounting is not permitted here: {done.stderr.strip()}")
        disks.append(disk)
        return disk

    yield mount
    for disk in disks:
        subprocess.run(["umount", "-l", disk], check=False)


@pytest.fixture
def small_disk(small_disks: Callable[[int], Path]) -> Path:
    """A directory on a file system of 16 MiB."""
    return small_disks(16)


class Filler:
    """Takes the free space of small disks, as another process would.

    A node that is short of space frees some in the background, so a disk that is filled once does not stay full.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: The disks that are kept full, with the bytes to leave free on each.
        self._kept_full: dict[Path, int] = {}

    def keep_full(self, disk: Path, left: int = 0) -> None:
        """Leaves at most `left` bytes free, and takes whatever is freed beyond that until `release` or `enlarge`."""
        with self._lock:
            _take_space(disk, left)
            self._kept_full[disk] = left

    def fill_once(self, disk: Path, left: int = 0) -> None:
        """Leaves at most `left` bytes free now. This is for tests in which the node must make room by itself."""
        with self._lock:
            self._kept_full.pop(disk, None)
            _take_space(disk, left)

    def release(self, disk: Path) -> None:
        """Gives all the space back."""
        with self._lock:
            self._kept_full.pop(disk, None)
            (disk / "filler").unlink()

    def enlarge(self, disk: Path) -> None:
        """Doubles the disk, and leaves the new space free."""
        with self._lock:
            self._kept_full.pop(disk, None)
            subprocess.run(["mount", "-o", f"remount,size={2 * shutil.disk_usage(disk).total}", disk], check=True)

    def refill_until(self, stop: threading.Event) -> None:
        while not stop.wait(_REFILL_INTERVAL_S):
            with self._lock:
                for disk, left in self._kept_full.items():
                    _take_space(disk, left)


def _take_space(disk: Path, left: int) -> None:
    assert disk.stat().st_dev != disk.parent.stat().st_dev, f"{disk} is not a file system of its own"
    with (disk / "filler").open("ab", buffering=0) as file:
        while (excess := shutil.disk_usage(disk).free - left) > 0:
            try:
                file.write(bytes(min(excess, 1 << 20)))
            except OSError as error:
                if error.errno != errno.ENOSPC:  # the node may have taken the space first
                    raise


@pytest.fixture
def filler(small_disks: object) -> Iterator[Filler]:
    """It depends on `small_disks` so that it stops before they are unmounted."""
    filler = Filler()
    stop = threading.Event()
    with ThreadPoolExecutor(1) as thread:
        refilling = thread.submit(filler.refill_until, stop)
        yield filler
        stop.set()
        refilling.result()
