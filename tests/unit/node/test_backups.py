"""Backups and data directories of one node, and the errors for invalid ones."""

import asyncio
import os
from pathlib import Path

import pytest

from raftify_ffi import (
    StorageError,
    WrongDirectory,
)
from raftify_ffi.cli._exit import ExitCode
from support.harness import free_addrs, one_node
from support.node.backups import Pairs, pair
from support.running.cli_runner import raftify_cli


async def test_a_backup_replaces_nothing_and_says_what_is_in_the_way(tmp_path: Path) -> None:
    path = tmp_path / "kv.snapshot"
    path.write_text("the only copy of something")
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        with pytest.raises(WrongDirectory, match="never overwrites"):
            await raft.backup(path)
        with pytest.raises(StorageError, match="nowhere"):
            await raft.backup(tmp_path / "nowhere" / "kv.snapshot")
    assert path.read_text() == "the only copy of something"
    assert sorted(item.name for item in tmp_path.iterdir()) == ["kv.snapshot", "logs"]


async def test_an_id_that_is_spent_is_refused_with_those_that_can_be_used(tmp_path: Path) -> None:
    async with one_node(tmp_path / "logs", Pairs()) as raft:
        await raft.members.add(2, free_addrs(1)[0], learner=True)
        await raft.members.remove(2)
        await raft.backup(tmp_path / "kv.snapshot")
        addr = raft.addr
    done = await asyncio.to_thread(
        raftify_cli, tmp_path, "snapshot", "restore", "kv.snapshot", "--peers", "1=a:1,2=b:1"
    )
    assert done.returncode == ExitCode.USAGE
    assert "--peers: node 2 was removed" in done.stderr and f"the members in kv.snapshot are 1={addr}" in done.stderr


def test_a_wrong_restore_is_explained_and_leaves_nothing(tmp_path: Path) -> None:
    for args, part in (
        (("nowhere", "--peers", "1=a:1"), "no such file"),
        ((".", "--peers", "a:1"), "expected id=host:port"),
        ((".", "--peers", "1=a:1", "--token", "x"), "--id"),
        ((".",), "--peers"),
    ):
        done = raftify_cli(tmp_path, "snapshot", "restore", *args)
        assert done.returncode == ExitCode.USAGE and part in done.stderr, done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("what", ["log", "snapshots"])
async def test_damage_in_a_directory_is_found_and_named(tmp_path: Path, what: str, log_engine: str) -> None:
    async with one_node(tmp_path, Pairs(), log_engine=log_engine, shutdown_snapshot_timeout=0) as raft:
        await raft.propose(pair("a", "b" * 5000))
        await raft.snapshot()
        await raft.propose(pair("c", "d" * 5000))
    files = [path for path in (tmp_path / "node-1" / what).iterdir() if path.suffix in (".mdb", ".seg", ".snapshot")]
    wanted = b"d" * 100 if what == "log" else b"b" * 100
    (damaged,) = (path for path in files if wanted in path.read_bytes())
    content = bytearray(damaged.read_bytes())
    content[content.index(wanted) + 50] ^= 1
    damaged.write_bytes(content)
    done = raftify_cli(tmp_path, "check", "node-1", "-o", "table")
    assert done.returncode == ExitCode.CORRUPT, done.stdout + done.stderr
    assert str(damaged.relative_to(tmp_path)) in done.stderr and len(done.stderr.splitlines()) == 1
    assert bytes(content) == damaged.read_bytes()


def test_what_cannot_be_recovered_is_explained(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(os.urandom(100))
    (tmp_path / "empty").mkdir()
    for name, code, part in (
        ("nowhere", ExitCode.USAGE, "no such"),
        ("file", ExitCode.FAILURE, "not a backup"),
        ("empty", ExitCode.FAILURE, "empty"),
    ):
        done = raftify_cli(tmp_path, "recover", name, "--peers", "1=a:1", "--yes")
        assert (done.returncode, done.stdout) == (code, "") and part in done.stderr, done.stderr
