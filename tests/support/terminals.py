"""Runs commands in a pseudo-terminal."""

from __future__ import annotations

import os
import pty
import select
from pathlib import Path


def in_terminal(command: list[str], directory: Path, steps: list[tuple[str, bytes]]) -> tuple[int, str]:
    """Runs a command in a terminal of its own. Each step is a text that it waits for, and the keys that are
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
            if steps and (at := written.find(steps[0][0].encode(), seen)) >= 0:
                text, keys = steps.pop(0)
                seen = at + len(text)
                os.write(terminal, keys)
    except OSError:  # the terminal is closed: the command has ended
        pass
    finally:
        os.close(terminal)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), written.decode(errors="replace")
