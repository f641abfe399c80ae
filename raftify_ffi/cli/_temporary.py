"""A temporary directory for a copy of the user's data, which a signal must not leave behind."""

from __future__ import annotations

import shutil
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from .._node.signals import end_by
from .._util.scratch import scratch_directory


@contextmanager
def temporary_directory() -> Iterator[str]:
    """Yields a new directory, and deletes it afterwards.

    SIGTERM and SIGHUP interrupt the block as Ctrl-C does, so that it stops writing and deletes its other unfinished
    files. They then end the process.
    """
    received: list[int] = []

    def interrupt(number: int, _: object) -> None:
        if not received:
            received.append(number)
            raise SystemExit(128 + number)

    directory = ""
    with ExitStack() as handlers:
        try:
            with scratch_directory() as directory:
                for number in (signal.SIGTERM, signal.SIGHUP):
                    is_main = threading.current_thread() is threading.main_thread()
                    if is_main and signal.getsignal(number) is signal.SIG_DFL:
                        handlers.callback(signal.signal, number, signal.signal(number, interrupt))
                yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)  # a signal may have interrupted the first attempt
            if received:
                end_by(received[0])
