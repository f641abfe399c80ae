"""A killed leader is replaced without an election timeout (S31, fast failover).

The election timeout is ten minutes, so nothing that waits for it, or for a multiple of it, can pass.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from certificates import Authority
from child_environment import environment
from cluster import free_addrs
from locations import PROGRAMS
from polling import eventually
from processes import Process

from raftify_ffi import RaftServiceClient, TlsConfig, connect_blocking

PATIENCE_S = 40.0


class Nodes:
    def __init__(self, directory: Path, size: int, tls: TlsConfig | None, running: ExitStack) -> None:
        self.peers = dict(enumerate(free_addrs(size), start=1))
        self.tls = tls
        self.processes: dict[int, Process] = {}
        self._directory = directory
        self._running = running

    def start(self, node_id: int) -> None:
        tls = self.tls and {name: str(getattr(self.tls, name)) for name in ("cert", "key", "ca")}
        arguments = [str(node_id), json.dumps(self.peers), json.dumps(tls)]
        command = [sys.executable, str(PROGRAMS / "failover_node.py"), *arguments]
        self.processes[node_id] = self._running.enter_context(Process(command, self._directory, environment()))

    def leader(self) -> tuple[int, int]:
        """Waits until the running nodes are connected and follow one of them. Returns its id and term."""

        def agreed() -> tuple[int, int] | None:
            views = set()
            for node_id in self.processes:
                with connect_blocking(self.peers[node_id], tls=self.tls) as client:
                    status = client.status(timeout=PATIENCE_S)
                if not all(status.peers[other].connected for other in self.processes if other != node_id):
                    return None
                views.add((status.leader_id or 0, status.term))
            return views.pop() if len(views) == 1 and next(iter(views))[0] in self.processes else None

        found: tuple[int, int] = eventually("the nodes agree on a leader", agreed, PATIENCE_S)
        return found

    def kill(self, node_id: int) -> None:
        self.processes.pop(node_id).kill()


@contextmanager
def running_nodes(directory: Path, size: int, tls: TlsConfig | None = None) -> Iterator[Nodes]:
    with ExitStack() as running:
        nodes = Nodes(directory, size, tls, running)
        for node_id in nodes.peers:
            nodes.start(node_id)
        for process in nodes.processes.values():
            process.wait_for_line("connected", PATIENCE_S)
        nodes.processes[1].send_line("campaign")
        yield nodes


@pytest.mark.parametrize(("size", "secure"), [(3, False), (5, True)])
async def test_each_command_is_applied_once_while_leaders_are_killed(tmp_path: Path, size: int, secure: bool) -> None:
    tls = Authority(tmp_path / "tls").issue("node") if secure else None
    with running_nodes(tmp_path, size, tls) as nodes:
        leader, _ = await asyncio.to_thread(nodes.leader)
        counts: list[int] = []
        # This client knows only the first leader's address.
        async with RaftServiceClient.connect(nodes.peers[leader], tls=tls, session=True) as client:

            async def write(count: int) -> None:
                for _ in range(count):
                    counts.append(int(await client.propose(b"", timeout=PATIENCE_S)))

            await write(1)
            for _ in range(size // 2):
                writers = asyncio.gather(*(write(20) for _ in range(8)))
                await write(3)
                nodes.kill(leader)
                await writers
                await write(1)
                leader, _ = await asyncio.to_thread(nodes.leader)
        assert sorted(counts) == list(range(1, len(counts) + 1))


def test_calls_on_followers_and_blocking_clients_follow_the_new_leader(tmp_path: Path) -> None:
    with running_nodes(tmp_path, 3) as nodes, connect_blocking(*nodes.peers.values(), session=True) as client:
        leader, term = nodes.leader()
        assert client.propose(b"", timeout=PATIENCE_S) == b"1"
        followers = [process for node_id, process in nodes.processes.items() if node_id != leader]
        # The paused leader never reads what the followers send it next.
        nodes.processes[leader].interrupt(signal.SIGSTOP)
        os.waitid(os.P_PID, nodes.processes[leader].pid, os.WSTOPPED | os.WNOWAIT)
        for follower in followers:
            follower.send_line("call")
            follower.wait_for_line("sent", PATIENCE_S)
        nodes.kill(leader)
        applied = 1
        for follower in followers:
            outcome = follower.wait_for_line("proposal:", PATIENCE_S)
            # The command is not in a session, so the node retries it only if it had not left the process yet.
            assert outcome.endswith(("LeadershipLost, committed=None", "applied")), outcome
            applied += outcome.endswith("applied")
            assert int(follower.wait_for_line("read:", PATIENCE_S).split()[-1]) >= 1
        assert int(client.propose(b"", timeout=PATIENCE_S)) == applied + 1
        assert nodes.leader()[1] > term
