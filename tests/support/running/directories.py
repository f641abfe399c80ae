"""Copies the directories of running nodes."""

import errno
import os
import shutil
import time
from pathlib import Path

from support.polling import TIMEOUT


def copy_running(source: Path, target: Path, *ignored: str) -> Path:
    """Copies a directory whose files may be renamed or deleted meanwhile, without the names that match `ignored`.

    Even an idle node renames files, such as the log segment that it prepares. Then the copy starts again.
    """
    deadline = time.monotonic() + TIMEOUT
    while True:
        before = set(source.rglob("*"))
        try:
            shutil.copytree(source, target, ignore=shutil.ignore_patterns(*ignored))
        except shutil.Error as error:
            if not all(os.strerror(errno.ENOENT) in reason for _, _, reason in error.args[0]):
                raise
        else:
            if set(source.rglob("*")) == before:
                return target
        assert time.monotonic() < deadline, f"the files of {source} keep changing"
        shutil.rmtree(target)
