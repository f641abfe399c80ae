"""The child programs that commands run while they hold a lock, leadership or a job.

Such a program never outlives its reason. It is killed with all that it has started if the caller is
cancelled, and also if `raftify_cli` itself is killed (`_guard.py`).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from ._exit import InvalidUsage

_GUARD_SCRIPT: Final = str(Path(__file__).with_name("_guard.py"))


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
    begun: Callable[[int], None] = lambda group: None,
) -> int:
    """Runs a program and returns its exit code, as a shell would.

    `environment` has variables that it gets in addition. `data` is its standard input, if that is not the
    one of this process. `begun` is called with its process group.
    """
    reading, writing = os.pipe()
    try:
        try:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-I", "-S", _GUARD_SCRIPT, str(reading), *program,
                env={**os.environ, **(environment or {})},
                stdin=None if data is None else asyncio.subprocess.PIPE,
                pass_fds=(reading,),
                start_new_session=True,
            )  # fmt: skip
        finally:
            os.close(reading)
        begun(process.pid)
        try:
            await process.communicate(data)
        except asyncio.CancelledError:
            with contextlib.suppress(ProcessLookupError):  # it has just ended
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise
        with contextlib.suppress(BrokenPipeError):  # the program has killed its guard, too
            os.write(writing, b".")
    finally:
        os.close(writing)
        _bury()
    code = process.returncode
    assert code is not None
    return code if code >= 0 else 128 - code


def _bury() -> None:
    """Takes note of the end of guards. They are children of this process if it is the first one of a
    container."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
