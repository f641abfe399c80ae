"""Runs each documented procedure for a lost node on three nodes of `serve`, for each position in the address list.

The pages show the loss of node 3. `tests/system/deploy` covers the procedure for Kubernetes.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from cli_runner import answer, raftify_cli
from cluster import free_addrs
from doc_examples import blocks_of
from leader_failures import Failure
from polling import TIMEOUT, eventually
from processes import Process

from raftify_ffi import Config, Raft, connect_blocking, kit

COMMANDS = {block.directive: block.text for block in blocks_of("operations", "membership.md", "recovery.md")}
NEW_ID = 4

every_position = pytest.mark.parametrize("lost", [1, 2, 3])


class Site:
    """Machines that run `serve`. Each has its own `log_dir`."""

    def __init__(self, directory: Path, processes: ExitStack) -> None:
        self.directory, self._processes = directory, processes
        *first, self.spare_addr = free_addrs(4)
        #: The addresses by node id, in the order of every address list.
        self.peers = dict(enumerate(first, start=1))
        self.nodes: dict[int, Process] = {}
        self.options: tuple[str, ...] = ()

    @property
    def endpoints(self) -> str:
        return ",".join(self.peers.values())

    @property
    def peer_list(self) -> str:
        return ",".join(f"{node_id}={addr}" for node_id, addr in self.peers.items())

    def log_dir(self, node_id: int) -> Path:
        return self.directory / f"machine-{node_id}"

    def start(self, node_id: int) -> Process:
        serve = ["serve", "--id", str(node_id), "--peers", self.peer_list, "--log-dir", str(self.log_dir(node_id))]
        process = Process([sys.executable, "-m", "raftify_ffi.cli", *serve, *self.options], self.directory)
        self.nodes[node_id] = self._processes.enter_context(process)
        return process

    def start_all(self) -> None:
        for node in [self.start(node_id) for node_id in self.peers]:
            node.wait_for_line("serves at", TIMEOUT)

    def bootstrap(self, *options: str) -> None:
        """Starts a cluster in which every node has stored one value."""
        self.options = options
        self.start_all()
        with connect_blocking(*self.peers.values()) as client:
            if "--sql" in options:
                kit.SqliteStore.on(client).execute("CREATE TABLE t AS SELECT 'kept'", timeout=TIMEOUT)
            else:
                kit.on(client).within(TIMEOUT).dict("d").set("key", "kept")
        self.wait_until_healthy()

    def lose(self, node_id: int, failure: Failure | None = None) -> None:
        node = self.nodes.pop(node_id)
        if failure is None:
            node.kill()
        else:
            failure.fail_process(node.pid)
        shutil.rmtree(self.log_dir(node_id))

    def list_instead(self, old_id: int, node_id: int, addr: str) -> None:
        """Puts a node in the place of another in the address list."""
        self.peers = dict((node_id, addr) if peer[0] == old_id else peer for peer in self.peers.items())

    def start_new_node(self) -> None:
        self.start(NEW_ID).wait_for_line("is waiting to be added", TIMEOUT)

    def run(self, command: str, lost: int = 0) -> str:
        """Runs a documented command with this site's addresses, and with `lost` in the place of node 3."""
        words = shlex.split(command.partition("raftify_cli ")[2])
        assert words[2].count(",") == 2, "the command must list every node, because any one may be the lost one"
        own = {words[2]: self.endpoints, "3": str(lost)}
        target = self.peers.get(NEW_ID) or self.peers.get(lost)
        words = [own.get(word) or (target if ":700" in word else word) for word in words]
        done = raftify_cli(self.directory, *words, "--timeout", "50")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def voters(self) -> dict[int, str]:
        members = answer(raftify_cli(self.directory, "member", "list", self.endpoints, "--timeout", "50"))["members"]
        return {member["id"]: member["addr"] for member in members if member["kind"] == "voter"}

    def wait_until_healthy(self) -> None:
        eventually(
            "the cluster is healthy", lambda: not raftify_cli(self.directory, "health", self.endpoints).returncode
        )

    def check(self, node_id: int) -> None:
        """Checks that the listed nodes are the voters, and that this one has the value."""
        self.wait_until_healthy()
        assert self.voters() == self.peers
        with connect_blocking(self.peers[node_id]) as client:
            assert client.status(timeout=TIMEOUT).node_id == node_id
            if "--sql" in self.options:
                assert kit.SqliteStore.on(client).query("SELECT * FROM t", timeout=TIMEOUT) == [("kept",)]
            else:
                assert kit.on(client).within(TIMEOUT).dict("d").get("key") == "kept"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as processes:
        yield Site(tmp_path, processes)


@pytest.mark.parametrize(
    ("lost", "options"),
    [
        pytest.param(lost, options, marks=[] if (lost, options) == (1, "") else pytest.mark.deep)
        for lost in (1, 2, 3)
        for options in ("", "--sql")
    ],
)
def test_a_node_that_lost_its_disk_is_replaced_at_the_same_address(site: Site, lost: int, options: str) -> None:
    site.bootstrap(*options.split())
    before = site.peers
    site.lose(lost)
    site.list_instead(lost, NEW_ID, before[lost])
    site.start_new_node()
    assert site.voters() == before
    assert f"has replaced node {lost}" in site.run(COMMANDS["while the new process runs"], lost)
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_the_advice_of_a_node_that_lost_its_disk_works(site: Site, lost: int) -> None:
    site.bootstrap()
    site.lose(lost)
    advice = site.start(lost).wait_for_line("different directory", TIMEOUT)
    assert "ticket" not in advice and "new id" in advice
    (command,) = re.findall(r"raftify_cli (member replace [A-Z -]+)", advice)
    site.nodes[lost].kill()
    site.list_instead(lost, NEW_ID, site.peers[lost])
    site.start_new_node()
    values = {"ADDR": site.endpoints, "OLD-ID": str(lost), "NEW-ID": str(NEW_ID), "NEW-ADDR": site.peers[NEW_ID]}
    done = raftify_cli(site.directory, *(values.get(word, word) for word in command.split()), "--timeout", "50")
    assert done.returncode == 0, done.stderr
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_a_lost_machine_is_replaced_at_another_address(site: Site, lost: int, failure: Failure) -> None:
    site.bootstrap()
    site.lose(lost, failure)
    site.list_instead(lost, NEW_ID, site.spare_addr)
    site.start_new_node()
    site.run(COMMANDS["while the new process runs"], lost)
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_a_lost_node_is_removed_and_then_added_under_a_new_id(site: Site, lost: int) -> None:
    site.bootstrap()
    site.lose(lost)
    site.list_instead(lost, NEW_ID, site.peers[lost])
    site.start_new_node()
    assert f"node {lost} was removed" in site.run(COMMANDS["while two of the nodes run"], lost)
    site.run(f"raftify_cli member add {site.endpoints} {NEW_ID} 127.0.0.1:7004")
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_an_application_joins_in_the_place_of_a_lost_node(site: Site, lost: int) -> None:
    async def join() -> None:
        addr, seeds, config = site.peers[lost], list(site.peers.values()), Config(log_dir=site.log_dir(NEW_ID))
        raft = await Raft.join_cluster(addr, kit.SharedState(), config, seeds=seeds, replace=lost, timeout=TIMEOUT)
        try:
            site.list_instead(lost, raft.node_id, addr)
            await asyncio.to_thread(site.check, raft.node_id)
        finally:
            await raft.close()

    site.bootstrap()
    site.lose(lost)
    asyncio.run(join())


@pytest.mark.deep
@every_position
def test_a_learner_in_reserve_replaces_a_lost_voter(site: Site, lost: int) -> None:
    (site.directory / "node.toml").write_text("replace_lost_voters = 10\n")
    site.bootstrap("--config", "node.toml")
    voters = site.peers
    site.peers = {**voters, NEW_ID: site.spare_addr}
    site.start_new_node()
    site.run(COMMANDS["while the learner runs"])
    assert site.voters() == voters
    site.nodes[NEW_ID].wait_for_line("serves at", TIMEOUT)
    site.lose(lost)
    eventually("the learner is a voter", lambda: NEW_ID in site.voters())
    del site.peers[lost]
    site.check(NEW_ID)


@pytest.mark.deep
@pytest.mark.parametrize("moved", [1, 2, 3])
def test_a_node_moves_to_another_address(site: Site, moved: int) -> None:
    site.bootstrap()
    site.nodes[moved].kill()
    site.list_instead(moved, moved, site.spare_addr)
    site.start(moved)
    site.run(COMMANDS["one node has moved"], moved)
    site.check(moved)


@pytest.mark.deep
@pytest.mark.parametrize("options", ["", "--sql"])
@pytest.mark.parametrize("survivor", [1, 2, 3])
def test_a_cluster_is_recovered_from_one_survivor(site: Site, survivor: int, options: str) -> None:
    site.bootstrap(*options.split())
    for lost in site.peers.keys() - {survivor}:
        site.lose(lost)
    site.nodes[survivor].kill()
    source = site.log_dir(survivor) / f"node-{survivor}"
    answer(raftify_cli(site.directory, "recover", str(source), "--peers", site.peer_list, "--yes"))
    site.log_dir(survivor).rename(site.directory / "old")
    for node_id in site.peers:
        shutil.copytree(site.directory / "recovered" / f"node-{node_id}", site.log_dir(node_id) / f"node-{node_id}")
    site.start_all()
    for node_id in site.peers:
        site.check(node_id)
