"""Handles the signals that shut down a node's process: SIGINT (Ctrl-C), SIGTERM and SIGHUP."""

import atexit
import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, NoReturn

_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


class EndSignals:
    """A context manager in which the first SIGINT, SIGTERM or SIGHUP requests a graceful shutdown. A Ctrl-C after that
    exits immediately.

    SIGHUP is only handled if it would otherwise kill the process: `nohup` ignores it, and an application may use it to
    reload its settings.

    PID 1 in a container only receives the signals that it handles, so it needs these handlers to stop at all.

    The handlers are installed with `signal.signal` rather than on the event loop, because a web server in the same
    process may temporarily install its own, and forwards the signal once it has shut down.

    Python only allows installing handlers on the main thread. On other threads, this does nothing.
    """

    def __init__(self) -> None:
        #: The first signal received, or None.
        self.first: int | None = None
        self._on_first: Callable[[], object] | None = None
        self._before: dict[int, Any] = {}

    def __enter__(self) -> EndSignals:
        if threading.current_thread() is threading.main_thread():
            hangup = [signal.SIGHUP] if signal.getsignal(signal.SIGHUP) is signal.SIG_DFL else []
            for number in (*_STOP_SIGNALS, *hangup):
                self._before[number] = signal.signal(number, self._handle)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._before.items():
            # A handler that was not installed from Python cannot be restored from Python.
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def call_on_first(self, callback: Callable[[], object] | None) -> None:
        """Calls `callback` when the first signal arrives, or immediately if it already has. None removes the
        callback.
        """
        self._on_first = callback
        if callback is not None and self.first is not None:
            callback()

    def _handle(self, number: int, _: FrameType | None) -> None:
        if self.first is None:
            self.first = number
            # A second Ctrl-C during interpreter shutdown would print a traceback.
            atexit.register(signal.signal, signal.SIGINT, signal.SIG_DFL)
            if self._on_first is not None:
                self._on_first()
        elif number == signal.SIGINT:
            # Only a repeated Ctrl-C means that a person does not want to wait. Supervisors resend SIGTERM
            # automatically.
            end_by(number)


def end_by(number: int) -> NoReturn:
    """Kills the process immediately, so that its parent sees which signal ended it."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    os._exit(128 + number)  # PID 1 in a container survives the signal
