"""A temporary directory for a copy of the user's data, which a signal must not leave behind."""

from __future__ import annotations

import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from .._node.signals import end_by


@contextmanager
def temporary_directory() -> Iterator[str]:
    """Yields a new directory, and deletes it afterwards, even if SIGTERM or SIGHUP ends the process."""

    def delete_and_exit(number: int, _: object) -> None:
        shutil.rmtree(directory, ignore_errors=True)
        end_by(number)

    with ExitStack() as handlers, tempfile.TemporaryDirectory(prefix="raftify-") as directory:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if threading.current_thread() is threading.main_thread() and signal.getsignal(number) is signal.SIG_DFL:
                handlers.callback(signal.signal, number, signal.signal(number, delete_and_exit))
        yield directory
