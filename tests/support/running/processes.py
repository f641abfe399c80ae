"""Helpers for tests that run real programs: ports, and processes whose output is read line by line."""

import mmap
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

from raftify_ffi.testing import free_ports
from support.polling import TIMEOUT

__all__ = ["CLI", "RECORDED_PORTS", "Process", "free_ports", "run_command", "started"]

CLI = [sys.executable, "-m", "raftify_ffi.cli"]

#: The ports of the members whose directories are recorded (`directories.py`).
RECORDED_PORTS = range(28310, 28315)
#: The most that a pipe holds, so one read empties it.
_PIPE_BYTES = 16 * mmap.PAGESIZE

#: The processes that `harness.plugin` checks for tracebacks and exits. It removes the closed ones.
started: list[Process] = []
#: The results of `run_command` that `harness.plugin` has yet to check for tracebacks.
completed: list[subprocess.CompletedProcess[str]] = []


def run_command(
    command: Sequence[str], directory: Path, environment: Mapping[str, str] | None = None, timeout: float = TIMEOUT
) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end. The test fails if it prints a traceback, but the caller checks the exit code."""
    result = subprocess.run(
        command,
        cwd=directory,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
    )
    completed.append(result)
    return result


class Process:
    """A program in the background, with all of its output. It is killed when the context is left.

    The test fails if the program prints a traceback, or exits with an error that the test has neither caused nor
    waited for.

    Args:
        name: Identifies it in the report of a failure. The default is its command.
        is_server: Even an exit with code 0 is unexpected.
    """

    def __init__(
        self,
        command: Sequence[str],
        directory: Path,
        environment: Mapping[str, str] | None = None,
        *,
        name: str | None = None,
        is_server: bool = False,
    ) -> None:
        self.name = name or " ".join(map(str, command)).replace("\n", " ")[:200]
        self.is_paused = False
        self.is_closed = False
        self._expected_codes: set[int] = set() if is_server else {0}
        self._process = subprocess.Popen(
            command,
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        self._output = _Output(self._process.stdout)
        self._lines_read = 0
        started.append(self)

    @property
    def pid(self) -> int:
        return self._process.pid

    # ---- output and input ----

    @property
    def output(self) -> list[str]:
        """Every line that the program has written so far, whether or not a wait has passed it."""
        return self._output.so_far()

    def text(self) -> str:
        return "\n".join(self.output)

    def read_line(self, timeout: float | None = TIMEOUT) -> str | None:
        """Returns the next line, or None at the end of the output. Raises `TimeoutError` if neither arrives."""
        line = self._output.line(self._lines_read, timeout)
        if line is not None:
            self._lines_read += 1
        return line

    def wait_for_line(self, part: str, timeout: float = TIMEOUT) -> str:
        """Returns the next line that contains `part`, after the line that the previous call returned."""
        number, line = self._search(part, self._lines_read, timeout)
        self._lines_read = number + 1
        return line

    def wait_for_output(self, part: str, timeout: float = TIMEOUT) -> str:
        """Returns the first line of the whole output that contains `part`. It is for lines in no fixed order."""
        return self._search(part, 0, timeout)[1]

    def wait_for_end_of_output(self) -> str:
        """Returns the whole output, once the program and all children that share its pipe have ended."""
        self._output.reader.join(TIMEOUT)
        assert not self._output.reader.is_alive(), f"the output has not ended within {TIMEOUT:g} s:\n{self.text()}"
        return self.text()

    def _search(self, part: str, number: int, timeout: float) -> tuple[int, str]:
        deadline = time.monotonic() + timeout
        with suppress(TimeoutError):
            while (left := deadline - time.monotonic()) > 0:
                line = self._output.line(number, left)
                if line is None:
                    raise AssertionError(f"ended ({self.wait()}) without a line with {part!r}:\n{self.text()}")
                if part in line:
                    return number, line
                number += 1
        raise AssertionError(f"no line with {part!r} within {timeout:g} s; so far:\n{self.text()}")

    def send_line(self, line: str) -> None:
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def close_input(self) -> None:
        """Ends the program's standard input."""
        with suppress(BrokenPipeError):  # `send_line` has already raised it
            self._process.stdin.close()

    # ---- signals and exit ----

    def is_running(self) -> bool:
        return self._process.poll() is None

    @property
    def unexpected_exit(self) -> int | None:
        """The exit code, if the program has ended in a way that the test has neither caused nor waited for."""
        code = self._process.poll()
        return None if code in self._expected_codes else code

    def wait(self, timeout: float = TIMEOUT) -> int:
        """Returns the exit code, which is now the caller's to check."""
        code = self._process.wait(timeout)
        self._expected_codes.add(code)
        return code

    def interrupt(self, signal_number: int) -> None:
        if not self.is_running():
            return
        self._expected_codes.add(-signal_number)
        if signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            self._expected_codes |= {0, 128 + signal_number}
        self._process.send_signal(signal_number)

    def pause(self) -> None:
        """Sends SIGSTOP, and returns once all threads have stopped."""
        self.is_paused = True
        self.interrupt(signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        self.interrupt(signal.SIGCONT)
        self.is_paused = False

    def kill(self) -> None:
        self.interrupt(signal.SIGKILL)
        self._process.wait(TIMEOUT)

    def kill_group(self) -> None:
        """Kills the program together with its children, such as a worker's pool."""
        if self.is_running():
            self._expected_codes.add(-signal.SIGKILL)
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self._process.wait(TIMEOUT)

    def close(self) -> None:
        """Kills the program if it still runs, and frees its resources. Its output stays readable."""
        self.kill()
        self.close_input()
        # A child of the program may keep the pipe open, which is not worth a long wait.
        self._output.reader.join(10)
        self.is_closed = True

    def __enter__(self) -> Process:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Output:
    """The lines from a pipe. A thread keeps the pipe empty, so that the program never blocks on it."""

    def __init__(self, pipe: IO[bytes]) -> None:
        self._pipe = pipe
        self._lines: list[str] = []
        self._partial = b""
        self._has_ended = False
        self._changed = threading.Condition()
        os.set_blocking(pipe.fileno(), False)
        self.reader = threading.Thread(target=self._read_to_end, daemon=True)
        self.reader.start()

    def so_far(self) -> list[str]:
        """Includes what is still in the pipe, so a check for an absent line does not depend on the thread."""
        with self._changed:
            self._read_available()
            unfinished = [_decode(self._partial)] if self._partial else []
            return self._lines + unfinished

    def line(self, number: int, timeout: float | None) -> str | None:
        with self._changed:
            if not self._changed.wait_for(lambda: number < len(self._lines) or self._has_ended, timeout):
                raise TimeoutError(f"no further line within {timeout:g} s")
            return self._lines[number] if number < len(self._lines) else None

    def _read_to_end(self) -> None:
        readable = select.poll()
        readable.register(self._pipe, select.POLLIN)
        with self._pipe:
            while not self._has_ended:
                readable.poll()
                with self._changed:
                    self._read_available()

    def _read_available(self) -> None:
        if self._has_ended:
            return
        try:
            data = os.read(self._pipe.fileno(), _PIPE_BYTES)
        except BlockingIOError:
            return

        if not data:
            self._has_ended = True
            data = b"\n" if self._partial else b""
        *lines, self._partial = (self._partial + data).split(b"\n")
        self._lines += map(_decode, lines)
        self._changed.notify_all()


def _decode(line: bytes) -> str:
    return line.decode(errors="replace").removesuffix("\r")
