"""The signals that end a program which is a node: SIGINT (Ctrl-C) and SIGTERM."""

from __future__ import annotations

import atexit
import os
import signal
import threading
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any, Final, NoReturn

_HANDLED: Final = (signal.SIGINT, signal.SIGTERM)


class EndSignals:
    """A context in which the first of these signals, or of the `others`, asks for an end in order, and
    a Ctrl-C after that ends the process at once.

    Process 1 of a container gets only the signals that it handles, so this is what makes it end.
    The handlers are set with `signal.signal` and not in the event loop: a web server that the
    program runs may set its own for a while, and hands the signal on when it has ended itself.

    Python takes handlers on the main thread alone. Elsewhere the context does nothing.
    """

    def __init__(self, *others: int) -> None:
        self._handled = (*_HANDLED, *others)
        #: The signal that came first, or None.
        self.first: int | None = None
        self._on_first: Callable[[], object] | None = None
        self._before: dict[int, Any] = {}

    def __enter__(self) -> EndSignals:
        if threading.current_thread() is threading.main_thread():
            for number in self._handled:
                self._before[number] = signal.signal(number, self._handle)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for number, handler in self._before.items():
            # A handler that was not set from Python cannot be set again from there.
            signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def call_on_first(self, callback: Callable[[], object] | None) -> None:
        """Calls `callback` when the first signal comes, or now if it has come already. None takes
        the callback back."""
        self._on_first = callback
        if callback is not None and self.first is not None:
            callback()

    def _handle(self, number: int, _: FrameType | None) -> None:
        if self.first is None:
            self.first = number
            # A second Ctrl-C may come while the interpreter is ending. It would print a traceback.
            atexit.register(signal.signal, signal.SIGINT, signal.SIG_DFL)
            if self._on_first is not None:
                self._on_first()
        elif number == signal.SIGINT:
            # Only Ctrl-C means a person who will not wait. Supervisors send SIGTERM again by
            # themselves.
            end_by(number)


def end_by(number: int) -> NoReturn:
    """Ends the process at once, so that its parent sees which signal has ended it."""
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    os._exit(128 + number)  # process 1 of a container is not ended by a signal
