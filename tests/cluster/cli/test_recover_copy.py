"""`recover` and `check` with a directory that was copied while its node was writing."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from raftify_ffi import Raft
from raftify_ffi.cli._exit import ExitCode
from support.harness import free_addrs, quick_config
from support.running.cli_runner import raftify_cli
from support.running.directories import copy_running
from support.state_machines.stores import KeyValue


def copy(tmp_path: Path, part: str, into: str = "copy") -> None:
    source, target = tmp_path / "live/node-1" / part, tmp_path / into / "node-1" / part
    if source.is_dir():
        copy_running(source, target, "lock", "*.new")
    else:
        shutil.copy(source, target)


async def cli(tmp_path: Path, *args: str):
    return await asyncio.to_thread(raftify_cli, tmp_path, *args)


async def recovered_data(tmp_path: Path, addr: str) -> dict[str, str]:
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "recovered")) as raft:
        return await raft.read(lambda store: store.data)


@pytest.mark.parametrize("late", ["durable", "log", "snapshots"])
async def test_a_copy_of_a_running_node_is_recovered_with_a_warning(tmp_path: Path, late: str, log_engine: str) -> None:
    addr = free_addrs(1)[0]
    config = quick_config(tmp_path / "live", log_engine=log_engine, trailing_entries=0 if late == "snapshots" else 100)
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        await raft.propose(b"a=1")
        if late != "log":
            await raft.snapshot()
        copy(tmp_path, {"durable": "", "log": "snapshots", "snapshots": "log"}[late])
        await raft.propose(b"b=1")
        await raft.snapshot()
    copy(tmp_path, "log/durable" if late == "durable" else late)

    checked = await cli(tmp_path, "check", "copy", "-o", "table")
    assert checked.returncode == ExitCode.CORRUPT
    assert "`raftify_cli recover` can use everything up to index" in checked.stdout

    done = await cli(tmp_path, "recover", "copy", "--peers", f"1={addr}", "--yes", "-o", "json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert report["incomplete"]["problem"] in done.stderr
    assert f"Any writes after index {report['last_index']} are lost" in done.stderr
    assert await recovered_data(tmp_path, addr) == ({"a": "1"} if late == "durable" else {"a": "1", "b": "1"})


async def test_an_incomplete_copy_is_preferred_to_an_older_directory_and_can_skip_a_command(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "live")) as raft:
        await raft.propose(b"a=1")
        copy(tmp_path, "", into="older")
        await raft.propose(b"b=1")
        await raft.propose(b"c=1")
        skipped = raft.status.applied_index
        copy(tmp_path, "")
        await raft.propose(b"d=1")
    copy(tmp_path, "log/durable")

    done = await cli(tmp_path, "recover", "older", "copy", "--peers", f"1={addr}", "--skip", str(skipped), "--yes")
    assert done.returncode == 0, done.stderr
    assert await recovered_data(tmp_path, addr) == {"a": "1", "b": "1"}


async def test_an_intact_directory_is_preferred_to_an_incomplete_copy_of_the_same_log(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "live")) as raft:
        await raft.propose(b"a=1")
        copy(tmp_path, "", into="intact")
        copy(tmp_path, "")
        await raft.propose(b"b=1")
    copy(tmp_path, "log/durable")

    done = await cli(tmp_path, "recover", "copy", "intact", "--peers", f"1={addr}", "--yes", "-o", "json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["from"] == "intact"
    assert "are lost" not in done.stderr


async def test_a_newer_log_with_a_fallback_snapshot_is_preferred_to_an_incomplete_copy(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path / "live", trailing_entries=100)) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()
        copy(tmp_path, "")
        await raft.propose(b"b=1")
        newest = Path((await raft.snapshot()).path)
    copy(tmp_path, "log/durable")
    newest.unlink()

    done = await cli(tmp_path, "recover", "copy", "live", "--peers", f"1={addr}", "--yes")
    assert done.returncode == 0, done.stderr
    assert await recovered_data(tmp_path, addr) == {"a": "1", "b": "1"}
