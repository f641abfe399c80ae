"""Command lines in which an option or `-` could be taken for data."""

import asyncio
import os
import pty
import subprocess
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import kit
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.testing import RaftClusters
from support.running.processes import CLI


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "cwd").mkdir()
    monkeypatch.chdir(tmp_path / "cwd")
    return tmp_path / "cwd"


async def test_a_backup_passes_through_pipes(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared:
        await shared.dict("theme").set("size", "a value in the backup")
    (tmp_path / "tmp").mkdir()

    async def run(*words: str, stdout: int = subprocess.PIPE, **more: Any) -> subprocess.CompletedProcess[bytes]:
        environment = {**os.environ, "TMPDIR": str(tmp_path / "tmp")}
        command = [*CLI, "snapshot", *words]
        return await asyncio.to_thread(
            subprocess.run, command, stdout=stdout, stderr=subprocess.PIPE, env=environment, timeout=60, **more
        )

    saved = await run("save", cluster.addrs[1], "-")
    assert (saved.returncode, saved.stderr, os.listdir()) == (0, b"", [])
    assert b"a value in the backup" in saved.stdout
    assert (await run("inspect", "-", input=saved.stdout[:-1])).returncode == ExitCode.CORRUPT
    assert (await run("restore", "-", "--peers", "1=a:1", input=saved.stdout)).returncode == 0
    assert os.listdir("restored") == ["node-1"]

    reader, closed_pipe = os.pipe()
    os.close(reader)
    screen, terminal = pty.openpty()
    try:
        failed = await run("save", cluster.addrs[1], "-", stdout=closed_pipe)
        assert (failed.returncode, b"the backup is incomplete" in failed.stderr) == (ExitCode.FAILURE, True)
        assert (await run("save", cluster.addrs[1], "-", stdout=terminal)).returncode == ExitCode.USAGE
    finally:
        for descriptor in (closed_pipe, screen, terminal):
            os.close(descriptor)
    assert os.listdir(tmp_path / "tmp") == []
