"""Signals that arrive while `lock`, `elect` or `queue work` supervises a program."""

import asyncio
import signal
from collections.abc import Callable, Collection, Mapping, Sequence

from ._guard import EXIT_SIGNALS, USER_SIGNALS
from ._programs import SendSignal, run_program


class ProgramSignals:
    """A context that forwards signals to the process group of the running program.

    `on_exit_signal` is called after an exit signal has been forwarded, and also if no program is running.
    """

    def __init__(self, on_exit_signal: Callable[[], object]) -> None:
        #: The exit signals received so far, oldest first.
        self.received: list[int] = []
        #: Whether a program is running or being started.
        self.is_running = False
        self._on_exit_signal = on_exit_signal
        self._send_signal: SendSignal | None = None
        #: Signals that arrived while the program was being started.
        self._pending: list[int] = []
        self._loop = asyncio.get_running_loop()
        # Under `nohup`, SIGHUP stays ignored, here and in the program.
        is_nohup = signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
        self._handled: Collection[int] = {*EXIT_SIGNALS, *USER_SIGNALS} - ({signal.SIGHUP} if is_nohup else set())

    def __enter__(self) -> ProgramSignals:
        for number in self._handled:
            self._loop.add_signal_handler(number, self._handle, number)
        # Ctrl-Z would suspend the renewal of the lease, but not the program, which has a session of its own.
        self._loop.add_signal_handler(signal.SIGTSTP, lambda: None)
        return self

    def __exit__(self, *_: object) -> None:
        for number in (*self._handled, signal.SIGTSTP):
            self._loop.remove_signal_handler(number)

    async def run(
        self, program: Sequence[str], environment: Mapping[str, str] | None = None, data: bytes | None = None
    ) -> int:
        """Runs the program as `run_program` does, and forwards signals to it."""
        self.is_running = True
        try:
            return await run_program(program, environment, data, begun=self._started)
        finally:
            self.is_running, self._send_signal, self._pending = False, None, []

    def _started(self, send_signal: SendSignal) -> None:
        self._send_signal = send_signal
        for number in self._pending:
            self._forward(number)

    def _handle(self, number: int) -> None:
        self._forward(number)
        if number in EXIT_SIGNALS:
            self.received.append(number)
            self._on_exit_signal()

    def _forward(self, number: int) -> None:
        if self._send_signal is not None:
            self._send_signal(number)
        elif self.is_running:
            self._pending.append(number)
