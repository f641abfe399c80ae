"""An ext4 file system in an image file, whose power a test can cut."""

import fcntl
import os
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.plugins.skips import need, not_applicable

_EXT4_IOC_SHUTDOWN = 0x8004587D
#: Write neither the data nor the journal.
_NOLOGFLUSH = 2


class LoopDisk:
    """The loop device exists only while the file system is mounted."""

    def __init__(self, image: Path, path: Path) -> None:
        self._image, self.path = image, path

    def mount(self) -> subprocess.CompletedProcess[str]:
        # Without `commit`, ext4 would make some unsynced writes durable every five seconds.
        command = ["mount", "-t", "ext4", "-o", "loop,commit=600", self._image, self.path]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def cut_power(self) -> None:
        """Fails all further I/O, and loses everything that was not written to the device."""
        directory = os.open(self.path, os.O_RDONLY)
        try:
            # On a directory that is not mounted, this would shut down the machine's own file system.
            assert os.fstat(directory).st_dev != self.path.parent.stat().st_dev
            fcntl.ioctl(directory, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NOLOGFLUSH))
        finally:
            os.close(directory)

    def restore_power(self) -> None:
        """Mounts what has reached the device. No file may be open."""
        subprocess.run(["umount", self.path], check=True)
        # A mount namespace that was created meanwhile keeps the dead file system alive, and `mount` would reuse it for
        # the same file.
        copy = self._image.with_suffix(".copy")
        try:
            subprocess.run(["cp", "--sparse=always", self._image, copy], check=True)
            copy.replace(self._image)
        finally:
            copy.unlink(missing_ok=True)
        mounted = self.mount()
        assert mounted.returncode == 0, mounted.stderr


@contextmanager
def loop_disk(path: Path, size: int) -> Iterator[LoopDisk]:
    """Mounts a new disk at `path`, or skips the test if this user may not."""
    if sys.platform != "linux":
        not_applicable("only Linux has loop devices with ext4")
    need("mkfs.ext4", "mount", "umount")
    disk = LoopDisk(image := path.with_name(f"{path.name}.img"), path)
    path.mkdir()
    try:
        with image.open("xb") as file:
            file.truncate(size)
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image], check=True, capture_output=True)
        if (mounted := disk.mount()).returncode:
            not_applicable(f"this user may not mount a loop device: {mounted.stderr.strip()}")
        yield disk
    finally:
        # This fails if nothing is mounted. A file system without power cannot tell whether it is.
        subprocess.run(["umount", "--lazy", path], check=False, capture_output=True)
        image.unlink(missing_ok=True)
