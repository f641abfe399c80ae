"""The leader drops the waiting commands of a client that has died, and only those (S39, admission)."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftServiceClient
from support.harness import LoopCluster, LoopNode
from support.locations import PROGRAMS
from support.polling import TIMEOUT, until
from support.running.child_environment import environment
from support.running.processes import Process
from support.state_machines.journal import Journal, entry

COST_S = 0.01
#: Ten seconds of work, which fit in a session's window.
IMPORTED = 1000
#: By the time that this many writes are applied, the others wait on the leader.
STARTED = 30
#: The leader takes turns, so any waiting command would be logged between this many writes of another caller.
CORRECTIONS = 10


@asynccontextmanager
async def reachable_only_through(cluster: LoopCluster[Journal], role: str) -> AsyncIterator[LoopNode[Journal]]:
    """Yields the node for a new client. A follower's client would otherwise send its commands to the leader."""
    if role == "leader":
        yield cluster.leader
    else:
        async with cluster.leader.refusing_new_connections():
            yield cluster.followers[0]


def send_all(caller: Raft[Journal] | RaftServiceClient, numbers: list[int]) -> asyncio.Future[list[bytes]]:
    return asyncio.gather(*(caller.propose(entry(number, COST_S), timeout=TIMEOUT) for number in numbers))


async def entries_of(raft: Raft[Journal]) -> list[object]:
    return await raft.read(lambda store: list(store.entries), timeout=TIMEOUT)


@pytest.mark.parametrize(
    ("role", "mode"),
    [
        pytest.param("leader", "plain", marks=pytest.mark.deep),
        pytest.param("leader", "session", marks=pytest.mark.deep),
        pytest.param("follower", "plain", marks=pytest.mark.deep),
        ("follower", "session"),
    ],
)
async def test_a_killed_client_does_not_overwrite_a_later_correction(tmp_path: Path, role: str, mode: str) -> None:
    async with LoopCluster(Journal, tmp_path) as cluster, reachable_only_through(cluster, role) as node:
        leader = cluster.leader.raft
        command = [sys.executable, str(PROGRAMS / "importing_client.py"), node.raft.addr, mode, str(IMPORTED)]
        with Process(command, tmp_path, environment()) as importer:
            await until(lambda: len(leader.store.entries) >= STARTED)
            importer.kill()

        # The end of the connection needs time to reach the leader. This write takes the same way, and is slower.
        await node.raft.propose(entry("barrier", COST_S), timeout=TIMEOUT)
        for _ in range(CORRECTIONS):
            await leader.propose(entry("right", COST_S), timeout=TIMEOUT)

        entries = await entries_of(leader)
        assert entries[entries.index("right") :] == ["right"] * CORRECTIONS


@pytest.mark.deep
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_session_loses_no_write_when_its_connection_is_reset(tmp_path: Path, role: str) -> None:
    numbers = list(range(300))
    async with LoopCluster(Journal, tmp_path) as cluster:
        leader = cluster.leader.raft
        node = cluster.leader if role == "leader" else cluster.followers[0]
        async with RaftServiceClient.connect(node.raft.addr, session=True) as client:
            async with reachable_only_through(cluster, role):
                writes = send_all(client, numbers)
                await until(lambda: len(leader.store.entries) >= STARTED)
            await node.reset_connections()
            await until(lambda: len(leader.store.entries) >= 4 * STARTED)
            await node.reset_connections()
            await writes

        # A write that is sent again may be applied after later ones.
        assert sorted(await entries_of(leader)) == numbers


@pytest.mark.deep
@pytest.mark.parametrize("sender", ["application", "client"])
async def test_a_reset_between_members_drops_no_forwarded_write(tmp_path: Path, sender: str) -> None:
    """Neither sender has a session, so nothing sends these writes again."""
    numbers = list(range(300))
    async with LoopCluster(Journal, tmp_path) as cluster:
        leader, follower = cluster.leader, cluster.followers[0].raft
        async with RaftServiceClient.connect(follower.addr) as client:
            async with leader.refusing_new_connections():
                writes = send_all(follower if sender == "application" else client, numbers)
                await until(lambda: len(leader.raft.store.entries) >= STARTED)
            await leader.reset_connections()
            await writes

        # A client may send its later writes straight to the leader.
        entries = await entries_of(leader.raft)
        assert (entries if sender == "application" else sorted(entries)) == numbers
