"""Runs `raftify_cli` and reads its output."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from processes import run_command

from raftify_ffi.cli._exit import CliError, ExitCode


def raftify_cli(directory: Path, *args: str) -> subprocess.CompletedProcess[str]:
    return run_command([sys.executable, "-m", "raftify_ffi.cli", *args], directory)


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


def status_of(node_id: int, **changes: Any) -> dict[str, Any]:
    peers = {str(i): {"addr": f"n:{i}", "connected": True} for i in (1, 2, 3) if i != node_id}
    return {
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


def unreachable(addr: str) -> CliError:
    return CliError(f"{addr}: connection refused", ExitCode.NO_CONNECTION)
