"""The choice of leader on real nodes beside the previous release, which `make test-older` builds.

`STABLE_LEADER_SECONDS` sets for how long the leader must withstand the load. It takes about 10 to overload it.
"""

import asyncio
import itertools
import os
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftError, RaftServiceClient
from support.compat.older_releases import older_environment
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT, eventually
from support.programs.busy_node import Work
from support.running.cli_runner import raftify_cli
from support.running.processes import Process

SECONDS = float(os.environ.get("STABLE_LEADER_SECONDS", "45"))
PHASE_SECONDS = 15
#: The cost of a command in seconds, and the calls per second: twice the capacity, a fifth of it, and five times.
PHASES = [(0.04, 50), (0.001, 200), (0.04, 125)]
BUSY_LOOP = [sys.executable, "-c", "while True: pass"]

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(SECONDS + 600), pytest.mark.xdist_group("busy_nodes")]


def mixed_cluster(directory: Path) -> ProcessCluster:
    cluster = ProcessCluster(directory, script("busy_node.py"))
    cluster[3].program = script("busy_node.py", environment=older_environment())
    return cluster


async def overload(cluster: ProcessCluster, end: float) -> Counter[str]:
    """Calls at a fixed rate, whatever the replies, and counts the outcomes."""
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:

        async def call(cost: float) -> str:
            try:
                await client.within(3).call(Work.take, cost)
            except RaftError:
                return "failed"
            return "succeeded"

        calls = []
        began = due = time.monotonic()
        while due < end:
            cost, rate = PHASES[int((due - began) / PHASE_SECONDS) % len(PHASES)]
            calls.append(asyncio.create_task(call(cost)))
            due += 1 / rate
            await asyncio.sleep(due - time.monotonic())
        return Counter(await asyncio.gather(*calls))


async def take_snapshots_and_backups(cluster: ProcessCluster, end: float) -> None:
    backup = cluster.directory / "backup"
    for node in itertools.cycle(cluster.nodes):
        async with RaftServiceClient.connect(node.addr) as client:
            await client.snapshot()
            await client.backup(backup)
        backup.unlink()
        if time.monotonic() >= end:
            return
        await asyncio.sleep(2)


async def test_snapshots_backups_and_overload_cause_no_handover(tmp_path: Path) -> None:
    with mixed_cluster(tmp_path) as cluster:
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            await client.within(TIMEOUT).call(Work.fill, 50_000)
        cluster.transfer(cluster[1])
        term = cluster[1].status().term

        with Process(BUSY_LOOP, tmp_path), Process(BUSY_LOOP, tmp_path):
            end = time.monotonic() + SECONDS
            outcomes, _ = await asyncio.gather(overload(cluster, end), take_snapshots_and_backups(cluster, end))

        assert outcomes.keys() == {"succeeded", "failed"}
        assert [node.status().term for node in cluster.nodes] == [term] * 3
        assert "transferring leadership" not in cluster[1].process.text()


def test_a_slow_leader_is_replaced_and_its_directory_still_opens_in_the_older_release(tmp_path: Path) -> None:
    with mixed_cluster(tmp_path) as cluster, cluster.connect() as client:
        cluster.transfer(cluster[1])
        (tmp_path / "stall-1").touch()

        def is_replaced_and_named() -> bool:
            with suppress(RaftError):
                client.call(Work.take, 0)
            if cluster[2].status().leader_id not in (2, 3):
                return False
            return "node 1 is slow: its application" in raftify_cli(tmp_path, "health", cluster[2].addr).stdout

        eventually("another node leads, and health names node 1", is_replaced_and_named)
        cluster[1].process.wait_for_output("this node's application is slow")
        cluster[2].process.wait_for_output("node 1 is slow: its application")

        (tmp_path / "stall-1").unlink()
        cluster[1].restart(cluster[3].program)
        assert cluster[1].status().error is None
