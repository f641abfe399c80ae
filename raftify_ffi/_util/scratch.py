"""Temporary directories for copies of a user's data. The next process deletes those that a killed one has left."""

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_PREFIX: Final = "raftify-scratch-"


@contextmanager
def scratch_directory() -> Iterator[str]:
    """Yields a new directory, and deletes it afterwards. It is locked meanwhile."""
    delete_abandoned()
    with tempfile.TemporaryDirectory(prefix=_PREFIX, ignore_cleanup_errors=True) as path, ExitStack() as stack:
        with suppress(OSError):  # on a file system without locks, no other process deletes it either
            stack.enter_context(_locked(path))
        yield path


def delete_abandoned() -> None:
    with suppress(OSError):
        for path in Path(tempfile.gettempdir()).glob(f"{_PREFIX}*"):
            with suppress(OSError):
                # An empty one may be about to be locked.
                if path.lstat().st_uid == os.getuid() and os.listdir(path):
                    with _locked(path):
                        shutil.rmtree(path)


@contextmanager
def _locked(path: str | Path) -> Iterator[None]:
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
