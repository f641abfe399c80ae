"""`raftify_cli`: the command line, which runs nodes, inspects their directories, and queries and changes a cluster.

This package has the arguments, tables, JSON output and exit codes. The disk format and the network protocol are in the
native library, which it reaches through `raftify_ffi._ffi.offline` for directories, and through the clients for running
nodes.

Invariants:
- Data goes to stdout, everything else to stderr.
- A failure is one line (what failed, why, what to do next) and one of the exit codes of
  `_exit.ExitCode`.
- `click` is not imported before a command runs, and `rich` not before it prints a table. A command
  imports only what it uses.
"""

import asyncio
import atexit
import os
import sys
import threading
from collections.abc import Sequence

from .._raftify_py.aliases import also
lazy from ._app import execute

__all__ = ["cli_main", "main"]


def run(args: Sequence[str]) -> int:
    """Runs one command line (without the program's name) and returns its exit code. Call it on a
    thread without a running event loop."""
    return execute(args)


def main() -> None:
    """Runs the command line of the process. This is the entry point of the console script.

    The process ends without the clean-up of Python's interpreter. That would cost a tenth of a second of
    processor time after the answer, which is many seconds on a busy machine."""
    code = run(sys.argv[1:])
    if any(not thread.daemon for thread in threading.enumerate() if thread is not threading.main_thread()):
        sys.exit(code)
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
    os._exit(code)


@also(args="argv")
async def cli_main(argv: Sequence[str] | None = None) -> int:
    """Runs `raftify_cli` inside your own script, so that `--decode` can find the script's classes.

    Call it as `asyncio.run(cli_main())`. It returns 0 if the command succeeds.

    Args:
        argv: The command line, starting with the program's name. Defaults to `sys.argv`.

    Raises:
        SystemExit: The command failed. The exit code is that of `raftify_cli`.
    """
    args = list(sys.argv if argv is None else argv)[1:]
    # The commands run an event loop of their own, so they need a thread of their own.
    code = await asyncio.to_thread(run, args)
    if code != 0:
        raise SystemExit(code)
    return 0
