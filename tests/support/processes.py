"""Helpers for tests that run real programs: ports, and processes whose output is read line by line."""

from __future__ import annotations

import queue
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType

from raftify_ffi.testing import free_ports

__all__ = ["RECORDED_PORTS", "Process", "free_ports", "run_command"]

#: The ports of the members whose directories are recorded (`directories.py`).
RECORDED_PORTS = range(28310, 28315)


def run_command(
    command: Sequence[str], directory: Path, environment: Mapping[str, str] | None = None, timeout: float = 60.0
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command,
        cwd=directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )


class Process:
    """A program in the background. It is killed when the context is left. If a wait fails, its
    output is shown."""

    def __init__(self, command: Sequence[str], directory: Path, environment: Mapping[str, str] | None = None) -> None:
        self._process = subprocess.Popen(
            command,
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self._lines: queue.Queue[str | None] = queue.Queue()
        self.output: list[str] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)
        self._process.stdout.close()

    @property
    def pid(self) -> int:
        return self._process.pid

    def wait_for_line(self, part: str, timeout: float) -> str:
        """Returns the next line that contains `part`."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                line = self._lines.get(timeout=max(0.01, deadline - time.monotonic()))
            except queue.Empty:
                raise AssertionError(f"no line with {part!r} within {timeout:g} s; so far:\n{self.text()}") from None
            if line is None:
                raise AssertionError(f"ended ({self._process.wait(10)}) without a line with {part!r}:\n{self.text()}")
            self.output.append(line)
            if part in line:
                return line

    def text(self) -> str:
        return "\n".join(self.output)

    def interrupt(self, signal_number: int) -> None:
        self._process.send_signal(signal_number)

    def is_running(self) -> bool:
        return self._process.poll() is None

    def wait(self, timeout: float) -> int:
        return self._process.wait(timeout)

    def send_line(self, line: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n")
        self._process.stdin.flush()

    def close_input(self) -> None:
        """Ends the program's standard input."""
        if self._process.stdin is not None:
            self._process.stdin.close()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait(10)

    def close(self) -> None:
        """Kills the program if it still runs, and frees its resources."""
        self.kill()
        self.close_input()
        # A child of the program may hold the other end a moment longer, which is not worth waiting
        # for.
        self._reader.join(10)

    def __enter__(self) -> Process:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
