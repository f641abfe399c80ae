"""Runs each documented procedure for a lost node on three nodes of `serve`, for each position in the address list.

The pages show the loss of node 3. `tests/system/deploy` covers the procedure for Kubernetes.
"""

import asyncio
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Config, Raft, connect_blocking, kit
from support.harness import Launch, ProcessCluster, ProcessNode, free_addrs, peer_list, serve
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, eventually
from support.running.cli_runner import answer, raftify_cli
from support.running.operator_pages import code_of

NEW_ID = 4

every_position = pytest.mark.parametrize("lost", [1, 2, 3])


class Site(ProcessCluster):
    """Machines that run `serve`. Each has its own `log_dir`."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, self._launch, start=False)
        (self.spare_addr,) = free_addrs(1)
        self.options: tuple[str, ...] = ()
        self.settings: dict[str, Any] = {}

    @property
    def endpoints(self) -> str:
        return ",".join(self.addrs.values())

    def log_dir(self, node_id: int) -> Path:
        return self.directory / f"machine-{node_id}"

    def _launch(self, node: ProcessNode) -> Launch:
        return serve("--log-dir", str(self.log_dir(node.id)), *self.options, **self.settings)(node)

    def bootstrap(self, *options: str, **settings: Any) -> None:
        """Starts a cluster in which every node has stored one value."""
        self.options = options
        self.settings = settings
        self.start()
        with connect_blocking(*self.addrs.values()) as client:
            if "--sql" in options:
                kit.SqliteStore.on(client).execute("CREATE TABLE t AS SELECT 'kept'", timeout=TIMEOUT)
            else:
                kit.on(client).within(TIMEOUT).dict("d").set("key", "kept")
        self.wait_until_healthy()

    def lose(self, node_id: int, failure: Failure | None = None) -> None:
        if failure is None:
            self[node_id].kill()
        else:
            failure.fail_process(self[node_id].process)
            self.leader()  # a change that is forwarded to a silent leader has an unknown outcome
        shutil.rmtree(self.log_dir(node_id))

    def list_instead(self, old_id: int, node_id: int, addr: str) -> None:
        """Puts a node in the place of another in the address list."""
        self.addrs = dict((node_id, addr) if peer[0] == old_id else peer for peer in self.addrs.items())

    def start_new_node(self) -> None:
        node = self.add_node(NEW_ID, self._launch, self.addrs[NEW_ID])
        node.start(settle=False)
        node.process.wait_for_line("is waiting to be added")

    def run(self, command: str, lost: int = 0) -> str:
        """Runs a documented command with this site's addresses, and with `lost` in the place of node 3."""
        words = shlex.split(command.partition("raftify_cli ")[2])
        assert words[2].count(",") == 2, "the command must list every node, because any one may be the lost one"
        own = {words[2]: self.endpoints, "3": str(lost)}
        target = self.addrs.get(NEW_ID) or self.addrs.get(lost)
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
        assert self.voters() == self.addrs
        with connect_blocking(self.addrs[node_id]) as client:
            assert client.status(timeout=TIMEOUT).node_id == node_id
            if "--sql" in self.options:
                assert kit.SqliteStore.on(client).query("SELECT * FROM t", timeout=TIMEOUT) == [("kept",)]
            else:
                assert kit.on(client).within(TIMEOUT).dict("d").get("key") == "kept"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as site:
        yield site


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
    before = site.addrs
    site.lose(lost)
    site.list_instead(lost, NEW_ID, before[lost])
    site.start_new_node()
    assert site.voters() == before
    assert f"has replaced node {lost}" in site.run(code_of("while the new process runs"), lost)
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_the_advice_of_a_node_that_lost_its_disk_works(site: Site, lost: int) -> None:
    site.bootstrap()
    site.lose(lost)
    site[lost].start(settle=False)
    advice = site[lost].process.wait_for_line("different directory")
    assert "ticket" not in advice and "new id" in advice
    (command,) = re.findall(r"raftify_cli (member replace [A-Z -]+)", advice)
    assert site[lost].process.wait() == 1
    site.list_instead(lost, NEW_ID, site.addrs[lost])
    site.start_new_node()
    values = {"ADDR": site.endpoints, "OLD-ID": str(lost), "NEW-ID": str(NEW_ID), "NEW-ADDR": site.addrs[NEW_ID]}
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
    site.run(code_of("while the new process runs"), lost)
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_a_lost_node_is_removed_and_then_added_under_a_new_id(site: Site, lost: int) -> None:
    site.bootstrap()
    site.lose(lost)
    site.list_instead(lost, NEW_ID, site.addrs[lost])
    site.start_new_node()
    assert f"node {lost} was removed" in site.run(code_of("while two of the nodes run"), lost)
    site.run(f"raftify_cli member add {site.endpoints} {NEW_ID} 127.0.0.1:7004")
    site.check(NEW_ID)


@pytest.mark.deep
@every_position
def test_an_application_joins_in_the_place_of_a_lost_node(site: Site, lost: int) -> None:
    async def join() -> None:
        addr, seeds, config = site.addrs[lost], list(site.addrs.values()), Config(log_dir=site.log_dir(NEW_ID))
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
    site.bootstrap(replace_lost_voters=30)  # the minimum is ten election timeouts
    voters = site.addrs
    site.addrs = {**voters, NEW_ID: site.spare_addr}
    site.start_new_node()
    site.run(code_of("while the learner runs"))
    assert site.voters() == voters
    site[NEW_ID].process.wait_for_line("serves at")
    site.lose(lost)
    eventually("the learner is a voter", lambda: NEW_ID in site.voters())
    del site.addrs[lost]
    site.check(NEW_ID)


@pytest.mark.deep
@pytest.mark.parametrize("moved", [1, 2, 3])
def test_a_node_moves_to_another_address(site: Site, moved: int) -> None:
    site.bootstrap()
    site[moved].kill()
    site.list_instead(moved, moved, site.spare_addr)
    site[moved].addr = site.spare_addr
    site[moved].start(settle=False)
    site.run(code_of("one node has moved"), moved)
    site.check(moved)


@pytest.mark.deep
@pytest.mark.parametrize("options", ["", "--sql"])
@pytest.mark.parametrize("survivor", [1, 2, 3])
def test_a_cluster_is_recovered_from_one_survivor(site: Site, survivor: int, options: str) -> None:
    site.bootstrap(*options.split())
    for lost in site.addrs.keys() - {survivor}:
        site.lose(lost)
    site[survivor].kill()
    source = site.log_dir(survivor) / f"node-{survivor}"
    answer(raftify_cli(site.directory, "recover", str(source), "--peers", peer_list(site.addrs), "--yes"))
    site.log_dir(survivor).rename(site.directory / "old")
    for node_id in site.addrs:
        shutil.copytree(site.directory / "recovered" / f"node-{node_id}", site.log_dir(node_id) / f"node-{node_id}")
    site.start()
    for node_id in site.addrs:
        site.check(node_id)
