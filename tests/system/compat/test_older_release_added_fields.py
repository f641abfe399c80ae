"""A class whose results have gained fields runs beside release 0.2.0, which hashes that version differently."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from child_environment import environment
from cluster import free_addrs
from evolving_shop import EXTRA, release
from locations import PROGRAMS
from older_releases import PATIENCE, older_environment
from polling import eventually
from processes import Process

from raftify_ffi import MembershipError, RaftError, connect_blocking

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]
NEW = release(2)


class Nodes:
    def __init__(self, directory: Path, running: ExitStack) -> None:
        self._directory, self._running, self._older = directory, running, older_environment("f1f01b3")
        self.peers = dict(enumerate(free_addrs(3), start=1))
        self.clients = {node: running.enter_context(connect_blocking(addr)) for node, addr in self.peers.items()}
        self.processes: dict[int, Process] = {}

    def start(self, node: int, is_upgraded: bool, version: int = 2) -> None:
        self.stop(node)
        arguments = [str(node), str(self._directory), json.dumps(self.peers), str(version)]
        program = [sys.executable, str(PROGRAMS / "evolving_node.py"), *arguments]
        process = Process(program, self._directory, environment() if is_upgraded else self._older)
        self.processes[node] = self._running.enter_context(process)
        process.wait_for_line("up", PATIENCE)

    def stop(self, node: int) -> None:
        if process := self.processes.pop(node, None):
            process.close_input()
            assert process.wait(PATIENCE) == 0, process.text()

    def write(self) -> None:
        """Writes enough for a snapshot, and waits until every running node has applied it."""
        client = self.clients[min(self.processes)]
        for _ in range(15):
            client.within(PATIENCE).call(NEW.Shop.fill)
        index = max(self.clients[node].status(timeout=PATIENCE).applied_index for node in self.processes)
        for node in self.processes:
            eventually(f"node {node} has applied the writes", lambda node=node: self._has_applied(node, index))

    def _has_applied(self, node: int, index: int) -> bool:
        status = self.clients[node].status(timeout=PATIENCE)
        return status.node_id == node and status.applied_index >= index and status.error is None

    def lead(self, node: int) -> None:
        def is_leader() -> bool:
            with suppress(RaftError):
                self.clients[node].transfer_leader(node)
            return self.clients[node].status(timeout=PATIENCE).leader_id == node

        eventually(f"node {node} leads", is_leader)

    def activate(self) -> None:
        def is_active() -> bool:
            with suppress(MembershipError):
                self.clients[1].set_version(2, timeout=PATIENCE)
                return True
            return False

        eventually("version 2 is active", is_active)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with ExitStack() as running:
        yield Nodes(tmp_path, running)


@pytest.mark.parametrize("first_version", [1, 2], ids=["activated", "bootstrapped"])
@pytest.mark.parametrize("is_upgraded", [False, True], ids=["by 0.2.0", "by this release"])
def test_both_releases_lead_follow_and_open_the_directories_of_the_other(
    nodes: Nodes, is_upgraded: bool, first_version: int
) -> None:
    """Nodes 1 and 2 run one release, and node 3 the other. Then they swap."""
    for node in nodes.peers:
        nodes.start(node, is_upgraded, first_version)
    nodes.write()
    for node in (3, 2, 1) if first_version == 1 else (3,):
        nodes.start(node, is_upgraded != (node == 3))
    nodes.write()
    nodes.lead(1)
    nodes.activate()
    for leader, lagging in ((1, 3), (3, 2)):  # each release installs a snapshot from the other
        nodes.lead(leader)
        nodes.stop(lagging)
        nodes.write()
        nodes.start(lagging, is_upgraded != (lagging == 3))
        nodes.write()
    for node in nodes.peers:
        nodes.start(node, is_upgraded == (node == 3))
        nodes.write()
    for node in (1, 2) if is_upgraded else (3,):
        nodes.start(node, True)
    nodes.write()
    for client in nodes.clients.values():
        assert client.within(PATIENCE).call(NEW.Shop.result_Data_command) == NEW.Data(1, EXTRA)
    assert nodes.clients[1].verify(timeout=PATIENCE).differences == ()
