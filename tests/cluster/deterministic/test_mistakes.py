"""A node shows a class's mistakes in its log and its status, and keeps working."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import ApplyError, Raft
from raftify_ffi.testing import Cluster
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.polling import until
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.running.cli_runner import raftify_cli

PROGRAM = """
class Desk(Replicated):
    ids: list[UUID] #ids
    def __init__(self):
        self.ids = []
    @command
    def open(self) -> None:
        self.ids.append(uuid4())
    @command
    def close(self) -> None:
        self.ids.pop()
"""
STAMPS = """
import sys
lazy import time
from raftify_ffi import Datastore
class Stamps(BASE):
    count: int = 0
    @command
    def stamp(self) -> bool:
        self.count += time.time() > 0
        return "raftify_ffi" in map(sys.monitoring.get_tool, range(6))
"""
REPLAY = "the same release has replayed the log to another state: Desk.ids differs"


def build(module: Any, addr: str, directory: Path) -> Raft[Any]:
    """The node takes no final snapshot, so its next start replays the log."""
    settings: Any = {"changed_code": "refuse", "verify_interval": 0, "shutdown_snapshot_timeout": 0}
    return Raft.build(1, addr, module.Desk(), quick_config(directory, raft_config=QUICK_ELECTIONS, **settings))


async def test_status_and_health_name_a_call_of_a_source_of_randomness(
    load: Load, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (addr,) = free_addrs(1)
    module = load(PROGRAM)
    async with build(module, addr, tmp_path) as raft:
        await raft.wait_for(ready=True)
        await raft.call(module.Desk.open)
        await raft.call(module.Desk.open)
        await until(lambda: raft.status.store_notice)
        for command in ("status", "health"):
            done = await asyncio.to_thread(raftify_cli, tmp_path, command, addr)
            assert done.returncode == 0
            assert "Desk.open calls uuid.uuid4()" in done.stdout

    assert caplog.text.count("Use self.raft.random.uuid4()") == 1


@pytest.mark.parametrize(("base", "warning_count"), [("Replicated", 3), ("Datastore", 0)])
async def test_each_node_of_a_process_observes_a_command_unless_it_is_a_datastore(
    load: Load, tmp_path: Path, caplog: pytest.LogCaptureFixture, base: str, warning_count: int
) -> None:
    module = load(STAMPS, {"BASE": base})
    async with Cluster(module.Stamps, tmp_path, nodes=3) as cluster:
        is_observed = await cluster.call(module.Stamps.stamp)
        await until(lambda: all(node.store.count == 1 for node in cluster.nodes))

    assert is_observed == bool(warning_count)
    assert caplog.text.count("Stamps.stamp calls time.time()") == warning_count


async def test_status_and_health_name_an_exception(load: Load, tmp_path: Path) -> None:
    module = load(PROGRAM)
    (addr,) = free_addrs(1)
    async with build(module, addr, tmp_path) as raft:
        await raft.wait_for(ready=True)
        with pytest.raises(ApplyError):
            await raft.call(module.Desk.close)
        await until(lambda: "IndexError" in (raft.status.store_notice or ""))
        for command in ("status", "health"):
            done = await asyncio.to_thread(raftify_cli, tmp_path, command, addr)
            assert done.returncode == 0
            assert f"a command raised IndexError in {module.__file__}:" in done.stdout


@pytest.mark.parametrize(
    ("edits", "warning_count"),
    [({}, 1), ({"(uuid4())": "(self.raft.random.uuid4())"}, 0), ({"#ids": "# raftify: ignore[replay]"}, 0)],
    ids=["nondeterministic", "deterministic", "silenced"],
)
async def test_a_replay_by_the_same_release_is_compared(
    load: Load, tmp_path: Path, caplog: pytest.LogCaptureFixture, edits: dict[str, str], warning_count: int
) -> None:
    module = load(PROGRAM, edits)
    (addr,) = free_addrs(1)
    for _ in range(2):
        async with build(module, addr, tmp_path) as raft:
            await raft.wait_for(ready=True)
            await raft.call(module.Desk.open)
            await raft.verify()
            await raft.verify()  # the status then has all earlier reports
            status = raft.status

    assert status.error is None
    assert (status.store_notice or "").count(REPLAY) == caplog.text.count(REPLAY) == warning_count
    assert caplog.text.count("iterates over a set") == warning_count
