"""Runs commands in a pseudo-terminal."""

import os
import pty
import re
import select
from pathlib import Path


def _as_pattern(expected: str | re.Pattern[bytes]) -> re.Pattern[bytes]:
    return re.compile(re.escape(expected.encode())) if isinstance(expected, str) else expected


def in_terminal(
    command: list[str], directory: Path, steps: list[tuple[str | re.Pattern[bytes], bytes]]
) -> tuple[int, str]:
    """Runs a command in a terminal of its own. Each step is a text or pattern that it waits for, and the keys that are
    pressed then. Returns the exit code and what was written."""
    child, terminal = pty.fork()
    if child == 0:
        os.chdir(directory)
        os.environ.update(TERM="xterm", COLUMNS="80", LINES="24")
        os.execv(command[0], command)
    written, seen = b"", 0
    try:
        while True:
            if select.select([terminal], [], [], 1.0)[0]:
                written += os.read(terminal, 1 << 16)
            if steps and (match := _as_pattern(steps[0][0]).search(written, seen)):
                _, keys = steps.pop(0)
                seen = match.end()
                os.write(terminal, keys)
    except OSError:  # the terminal is closed: the command has ended
        pass
    finally:
        os.close(terminal)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), written.decode(errors="replace")
