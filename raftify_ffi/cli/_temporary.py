"""A temporary directory for a copy of the user's data, which a signal must not leave behind."""

import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from .._node.signals import end_by
from .._util.scratch import scratch_directory

#: Long enough for a finalizer to return.
_RESEND_DELAY_S: Final = 0.1


@contextmanager
def temporary_directory() -> Iterator[str]:
    """Yields a new directory, and deletes it afterwards.

    SIGTERM and SIGHUP interrupt the block as Ctrl-C does, so that it stops writing and deletes its other unfinished
    files. They then end the process.
    """
    interruption = _Interruption()
    directory = ""
    with ExitStack() as handlers:
        try:
            with scratch_directory() as directory:
                if threading.current_thread() is threading.main_thread():
                    interruption.install(handlers)
                yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)  # a signal may have interrupted the first attempt
            if interruption.received is not None:
                end_by(interruption.received)


class _Interruption:
    """Turns the first SIGTERM or SIGHUP into `SystemExit`."""

    def __init__(self) -> None:
        self.received: int | None = None
        self._is_exiting = False
        self._previous_hook = sys.unraisablehook

    def install(self, handlers: ExitStack) -> None:
        handlers.callback(setattr, sys, "unraisablehook", self._previous_hook)
        sys.unraisablehook = self._resend_if_lost

        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_DFL:
                handlers.callback(signal.signal, number, signal.signal(number, self._interrupt))

    def _interrupt(self, number: int, _: object) -> None:
        if not self._is_exiting:
            self.received, self._is_exiting = number, True
            raise SystemExit(128 + number)

    def _resend_if_lost(self, unraisable: sys.UnraisableHookArgs) -> None:
        """Python discards the exception of a signal that arrives during a finalizer, such as an event loop's."""
        if unraisable.exc_type is KeyboardInterrupt:
            _resend(signal.SIGINT)
        elif unraisable.exc_type is SystemExit and self.received is not None:
            self._is_exiting = False
            _resend(self.received)
        else:
            self._previous_hook(unraisable)


def _resend(number: int) -> None:
    timer = threading.Timer(_RESEND_DELAY_S, signal.pthread_kill, (threading.get_ident(), number))
    timer.daemon = True
    timer.start()
