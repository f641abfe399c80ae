"""The child programs that commands run while they hold a lock, leadership or a job.

Such a program never outlives its reason. It is killed with its steps if the caller is
cancelled, and also if `raftify_cli` itself is killed (`_guard.py`).
"""

import asyncio
import contextlib
import os
import shutil
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from ._exit import InvalidUsage
from ._guard import START, ProcessTree, reap_children

_GUARD_SCRIPT: Final = str(Path(__file__).with_name("_guard.py"))

SendSignal = Callable[[int], None]


def typed_program(program: Sequence[str]) -> tuple[str, ...]:
    """Returns a program and its arguments as they were typed, without the `--` before them. Raises
    `CliError` if there is no such program."""
    found = tuple(program[1:] if program[0] == "--" else program)
    if not found:
        raise InvalidUsage("the program is missing; pass it after --")
    if shutil.which(found[0]) is None:
        cure = "options must come before ADDR" if found[0].startswith("-") else "check its name"
        raise InvalidUsage(f"{found[0]}: program not found; {cure}")
    return found


async def run_program(
    program: Sequence[str],
    environment: Mapping[str, str] | None = None,
    data: bytes | None = None,
    begun: Callable[[SendSignal], None] = lambda send_signal: None,
) -> int:
    """Runs a program and returns its exit code, as a shell would.

    `environment` has variables that it gets in addition. `data` is its standard input, if that is not the
    one of this process. `begun` is called with a function that signals its process group.
    """
    connection, guards_end = socket.socketpair()
    with connection:
        connection.setblocking(False)
        with guards_end:
            guard = await asyncio.create_subprocess_exec(
                sys.executable, "-I", "-S", _GUARD_SCRIPT, str(guards_end.fileno()), *program,
                env={**os.environ, **(environment or {})},
                stdin=None if data is None else asyncio.subprocess.PIPE,
                pass_fds=(guards_end.fileno(),),
                start_new_session=True,
            )  # fmt: skip

        try:
            _send(connection, START)
            begun(lambda number: _send(connection, bytes([number])))
            await guard.communicate(data)
        finally:
            code = await _hang_up(guard, connection)
    return code if code >= 0 else 128 - code


def _send(connection: socket.socket, message: bytes) -> None:
    with contextlib.suppress(OSError):  # the guard has just ended
        connection.send(message)


async def _hang_up(guard: asyncio.subprocess.Process, connection: socket.socket) -> int:
    """Has the guard kill the program if it still runs, and returns the guard's code. A cancellation waits for that."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_WR)

    cancellation = None
    while guard.returncode is None:
        try:
            await guard.wait()
        except asyncio.CancelledError as error:
            cancellation = error

    if guard.returncode < 0:  # the guard itself was killed
        with contextlib.suppress(OSError, ValueError):  # before it had started the program
            ProcessTree(int(connection.recv(32))).kill()
    reap_children()  # orphans become children of this process if it is the first one of a container

    if cancellation is not None:
        raise cancellation
    return guard.returncode
