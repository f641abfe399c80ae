"""`check` and `rehearse` report the mistakes that a node warns about."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import ApplyError, Raft
from raftify_ffi.testing import CheckWarning, call, check
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.replicated.releases import Load
from support.replicated.releases import load as load
from support.running.cli_runner import raftify_cli
from support.running.source_modules import module_of

PROGRAM = """
import time
from raftify_ffi import Replicated, Table, command

class Depot(Replicated):
    rows: Table[int, list[int]]
    left: list[int]
    right: list[int]
    def __init__(self):
        self.rows, self.left, self.right = {1: []}, [], []
    @command
    def stamp(self) -> bool:
        return time.time() > 0
    @command
    def share(self) -> None:
        self.rows[1].append(1)
        self.left = self.right
    @command
    def find(self, name: str) -> int:
        return self.left[len(name)]
"""
PROBLEMS = [
    "Depot.stamp calls time.time()",
    "changed a row of Depot.rows",
    "in both Depot.left and Depot.right",
    "raised IndexError: list index out of range (in ",
]


def test_check_issues_warnings_and_passes(load: Load) -> None:
    depot = load(PROGRAM).Depot
    with pytest.warns(CheckWarning) as caught:
        check(depot, [call(depot.stamp), call(depot.share), call(depot.find, "lamp")])

    assert len(caught) == len(PROBLEMS)
    for problem, warning in zip(PROBLEMS, caught):
        assert problem in str(warning.message)
        assert warning.filename == __file__


async def test_rehearse_prints_warnings_and_passes(tmp_path: Path) -> None:
    depot = module_of(tmp_path / "rehearsed_depot.py", PROGRAM).Depot
    config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, shutdown_snapshot_timeout=0)
    async with Raft.build(1, free_addrs(1)[0], depot(), config) as raft:
        await raft.wait_for(ready=True)
        await raft.call(depot.stamp)
        await raft.call(depot.share)
        with pytest.raises(ApplyError):
            await raft.call(depot.find, "lamp")

    done = await asyncio.to_thread(raftify_cli, tmp_path, "rehearse", "node-1", "--store", "rehearsed_depot:Depot")
    assert done.returncode == 0, done.stderr
    for problem in PROBLEMS:
        assert done.stderr.count(problem) == 1


async def test_rehearse_observes_the_activation_of_a_new_version(tmp_path: Path) -> None:
    depot = module_of(tmp_path / "old_depot.py", PROGRAM).Depot
    hook = "    @on_activation(2)\n    def fill(self) -> None:\n        time.monotonic()\n"
    program = PROGRAM.replace("(Replicated)", "(Replicated, version=2)").replace(
        ", command", ", command, on_activation"
    )
    (tmp_path / "new_depot.py").write_text(program + hook)
    async with Raft.build(1, free_addrs(1)[0], depot(), quick_config(tmp_path, raft_config=QUICK_ELECTIONS)) as raft:
        await raft.call(depot.stamp)

    done = await asyncio.to_thread(raftify_cli, tmp_path, "rehearse", "node-1", "--store", "new_depot:Depot")
    assert done.returncode == 0, done.stderr
    assert "Depot.fill calls time.monotonic()" in done.stderr
