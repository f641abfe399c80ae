"""Runs `raftify_cli` and reads its output."""

import importlib
import json
import logging
import os
import shlex
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from raftify_ffi import cli
from raftify_ffi.cli._exit import CliError, ExitCode
from raftify_ffi.cli._node_status import NodeStatus
from support.running.processes import run_command

#: The commands that need the main thread, because they install signal handlers.
_HANDLING_SIGNALS = {"demo", "elect", "lock", "serve", "work"}

_one_at_a_time = threading.Lock()


def raftify_cli(
    directory: Path, *args: str, stdin: bytes = b"", environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Runs a command in this process, and returns what a subprocess would.

    The command replaces the working directory, the environment and the standard streams of the whole process, so
    commands run one at a time. It has its own thread, and cannot handle signals.
    """
    with _one_at_a_time, ExitStack() as stack:
        stack.enter_context(_working_in(directory))
        if environment is not None:
            stack.enter_context(patch.dict(os.environ, environment, clear=True))
        streams = {
            name: stack.enter_context(tempfile.TemporaryFile("w+", encoding="utf-8"))
            for name in ("stdin", "stdout", "stderr")
        }
        streams["stdin"].buffer.write(stdin)
        streams["stdin"].seek(0)
        with patch.multiple(sys, **streams), ThreadPoolExecutor(1) as thread:
            code = thread.submit(_run_with_warnings, args).result()
        for stream in streams.values():
            stream.seek(0)
        return subprocess.CompletedProcess(args, code, streams["stdout"].read(), streams["stderr"].read())


def run_line(line: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Runs a command line of the documentation with this environment's programs, and `raftify_cli` in this process."""
    program, *args = words = shlex.split(line)
    if program == "raftify_cli" and _HANDLING_SIGNALS.isdisjoint(args[:2]):
        return raftify_cli(directory, *args)
    return run_command(words, directory, environment_with_scripts())


def environment_with_scripts() -> dict[str, str]:
    """Returns an environment in which `python` and `raftify_cli` are those of the tests."""
    return {**os.environ, "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])}


def _run_with_warnings(args: tuple[str, ...]) -> int:
    """Prints the command's warnings to stderr, as Python does in a process that has not configured logging."""
    handler, thread = logging.StreamHandler(), threading.get_ident()
    handler.addFilter(lambda record: record.thread == thread and record.levelno >= logging.WARNING)
    logging.root.addHandler(handler)
    try:
        return cli.run(args)
    finally:
        logging.root.removeHandler(handler)


@contextmanager
def _working_in(directory: Path) -> Iterator[None]:
    """Changes the working directory, and afterwards forgets the modules that were imported from it."""
    previous, modules = os.getcwd(), set(sys.modules)
    os.chdir(directory)
    importlib.invalidate_caches()
    try:
        with patch.object(sys, "path", list(sys.path)):
            yield
    finally:
        for name in set(sys.modules) - modules:
            if Path(os.getcwd(), name.partition(".")[0] + ".py").exists():
                del sys.modules[name]
        os.chdir(previous)


def failure(done: subprocess.CompletedProcess[str], code: ExitCode) -> str:
    """Returns the one line on stderr of a command that failed with this code. Nothing may be on
    stdout."""
    assert done.returncode == code, done.stdout + done.stderr
    assert done.stdout == ""
    assert len(done.stderr.splitlines()) == 1, done.stderr
    assert done.stderr.startswith("raftify_cli: ")
    return done.stderr


def answer(done: subprocess.CompletedProcess[str]) -> Any:
    """Returns the JSON of a command that succeeded (its stdout is a pipe here)."""
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stderr == ""
    return json.loads(done.stdout)


def status_of(node_id: int, **changes: Any) -> NodeStatus:
    """Returns the status of a member of a healthy cluster of three, with these changes to its JSON."""
    peers = {str(i): {"addr": f"n:{i}", "connected": True} for i in (1, 2, 3) if i != node_id}
    raw = {
        "node_id": node_id,
        "addr": f"n:{node_id}",
        "role": "leader" if node_id == 1 else "follower",
        "term": 2,
        "leader_id": 1,
        "last_index": 9,
        "commit_index": 9,
        "applied_index": 9,
        "snapshot_index": 0,
        "voters": [1, 2, 3],
        "learners": [],
        "peers": peers,
        "error": None,
        **changes,
    }
    return NodeStatus.from_raw(raw)


def unreachable(addr: str) -> CliError:
    return CliError(f"{addr}: connection refused", ExitCode.NO_CONNECTION)
