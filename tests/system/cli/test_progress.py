"""The progress of backup, restore and verification."""

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from raftify_ffi import kit
from raftify_ffi.cli import _progress
from raftify_ffi.cli._app import execute
from raftify_ffi.testing import RaftClusters
from support.running.terminals import in_terminal


async def test_progress_goes_to_a_terminal_and_on_request_to_a_pipe(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    monkeypatch.chdir(tmp_path)
    for line, start in (
        (f"snapshot save {cluster.addrs[1]} quiet", ""),
        (f"snapshot save {cluster.addrs[1]} backup --progress", "saving: "),
        ("snapshot inspect backup --progress", "verifying "),
        ("snapshot restore backup --peers 1=a:1 --progress", "restoring: "),
        ("check restored/node-1 --progress", "verifying "),
    ):
        assert await asyncio.to_thread(execute, line.split()) == 0
        out, err = capsys.readouterr()
        assert json.loads(out)
        assert err.startswith(start) if start else err == ""


def test_a_terminal_shows_progress_and_clears_it_before_the_error(tmp_path: Path) -> None:
    (tmp_path / "backup").write_bytes(b"not a backup")
    command = [sys.executable, "-m", "raftify_ffi.cli", "snapshot", "restore", "backup", "--peers", "1=a:1"]
    code, text = in_terminal(command, tmp_path, [])
    progress, _, error = text.rpartition(" \r")
    assert progress.startswith("\rrestoring: 0% of 12 bytes [")
    assert (code != 0, error.startswith("raftify_cli: ")) == (True, True)


def test_the_size_of_a_directory_counts_hard_links_once(tmp_path: Path) -> None:
    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "a").write_bytes(bytes(5))
    (tmp_path / "b").write_bytes(bytes(7))
    os.link(tmp_path / "b", tmp_path / "node" / "b")
    assert [_progress.bytes_in(str(tmp_path / name)) for name in ("", "b", "missing")] == [12, 7, 0]
