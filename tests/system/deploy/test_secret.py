"""The README's counter on three hosts, with only new addresses and a secret, and the guide to secrets."""

import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.infrastructure.deploy_files import output
from support.infrastructure.namespaces import Container, Network
from support.locations import PROGRAMS
from support.plugins.skips import need
from support.polling import eventually
from support.running.doc_examples import directed
from support.running.operator_pages import code_of
from support.running.processes import Process

pytestmark = [pytest.mark.deep, pytest.mark.hangs_after(600)]

NODE_IDS = (1, 2, 3)


class Site:
    """The hosts of three nodes, and a fourth one. Each has its own directory, as does the operator."""

    def __init__(self, network: Network) -> None:
        self.operator = network.directory / "operator"
        self.operator.mkdir()
        self.directories = {number: network.directory / f"host-{number}" for number in (*NODE_IDS, 4)}
        self.hosts = {}
        for number, directory in self.directories.items():
            directory.mkdir()
            self.hosts[number] = Container(network, f"host-{number}", {}, {"/home": directory}, workdir="/home")
        self.fourth = self.hosts[4]
        self.addrs = [f"{self.hosts[node_id].address}:7001" for node_id in NODE_IDS]

        program = directed("save counter.py")[0].text
        for node_id, addr in zip(NODE_IDS, self.addrs, strict=True):
            program = program.replace(f"127.0.0.1:700{node_id}", addr)
        for node_id in NODE_IDS:
            (self.directories[node_id] / "counter.py").write_text(program)

        self.nodes: dict[int, Process] = {}
        self._programs: list[Process] = []
        self.follow("create the secret")

    def follow(self, step: str) -> None:
        """Runs a block of the manual on the operator's computer."""
        output(self.operator, "sh", "-ec", code_of(step))

    def read(self, file: str) -> str:
        return (self.operator / file).read_text().strip()

    def copy(self, file: str, number: int) -> None:
        shutil.copy(self.operator / file, self.directories[number])

    def start(self, node_id: int, *variables: str) -> None:
        self.nodes[node_id] = self.hosts[node_id].start(["env", *variables, "python", "counter.py", str(node_id)])
        self._programs.append(self.nodes[node_id])

    def stop(self, node_id: int) -> None:
        self.nodes[node_id].interrupt(signal.SIGTERM)
        assert self.nodes[node_id].wait() == 0

    def restart_each(self, *variables: str) -> None:
        for node_id in NODE_IDS:
            self.stop(node_id)
            self.start(node_id, *variables)
            self.nodes[node_id].wait_for_line(", leader ")
            self.wait_until_healthy(*variables)

    def wait_until_healthy(self, *variables: str) -> None:
        health = ["env", *variables, "raftify_cli", "health", self.addrs[0]]
        eventually("the cluster is healthy", lambda: self.hosts[1].run(*health).returncode == 0)

    def start_writer(self, *variables: str) -> Process:
        writer = self.fourth.start(["env", *variables, "python", str(PROGRAMS / "counter_client.py"), *self.addrs])
        self._programs.append(writer)
        wait_for_writes(writer)
        return writer

    def serves(self, addr: str, *variables: str) -> bool:
        """Returns whether this node tells the fourth host its status."""
        return self.fourth.run("env", *variables, "raftify_cli", "debug", "node", addr).returncode == 0

    def check_no_write_was_lost(self, variable: str) -> None:
        """Each write adds 1 and returns the sum, so a lost one makes a later one return the same count."""
        printed = "\n".join(program.text() for program in self._programs)
        counts = [int(count) for count in re.findall(r"^count (\d+)", printed, re.MULTILINE)]
        assert len(counts) == len(set(counts))

        total = self.fourth.output("env", variable, "raftify_cli", "call", "--timeout=60", self.addrs[0], "add", "0")
        assert int(total) >= max(counts)


def wait_for_writes(writer: Process) -> None:
    enough = len(writer.output) + 100
    eventually("the writer continues", lambda: len(writer.output) >= enough)
    assert writer.is_running(), writer.text()


def stop_writer(writer: Process) -> None:
    writer.close_input()
    assert writer.wait() == 0, writer.text()


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    need("raftify_cli")
    with Network(tmp_path) as network:
        yield Site(network)


def test_the_counter_needs_only_the_secret_and_a_host_without_it_gets_nothing(site: Site) -> None:
    refused = site.hosts[1].run("python", "counter.py", "1")
    assert refused.returncode == 1
    assert "raftify_cli secret new" in refused.stderr

    secret = f"RAFTIFY_SECRET={site.read('secret')}"
    for node_id in NODE_IDS:
        site.start(node_id, secret)
    for node in site.nodes.values():
        node.wait_for_line(", leader ")

    other_secret = site.fourth.output("raftify_cli", "secret", "new").strip()
    other_token = site.fourth.output("env", f"RAFTIFY_SECRET={other_secret}", "raftify_cli", "secret", "token", "admin")
    strangers = [
        [],
        ["RAFTIFY_INSECURE=1"],
        [f"RAFTIFY_SECRET={other_secret}"],
        [f"RAFTIFY_ACCESS_TOKEN={other_token.strip()}"],
    ]
    for number, variables in enumerate(strangers):
        addr = site.addrs[number % 3]
        for command in (["debug", "node", addr], ["table", "export", addr], ["call", addr, "add", "1000000"]):
            done = site.fourth.run("env", *variables, "raftify_cli", *command)
            assert done.returncode != 0, (variables, command)
            assert done.stdout.strip() in ("", '"raftify_cli: this export is incomplete')
            assert "secret" in done.stderr

    token = f"RAFTIFY_ACCESS_TOKEN={site.read('web.token')}"
    total = site.fourth.output("env", token, "raftify_cli", "call", "--timeout=60", site.addrs[0], "add", "0")
    assert 3 <= int(total) < 1_000_000
    assert all(site.read("secret") not in node.text() for node in site.nodes.values())


def test_a_rotation_of_the_files_loses_no_write_and_needs_no_restart(site: Site) -> None:
    for node_id in NODE_IDS:
        site.copy("secret", node_id)
        site.start(node_id, "RAFTIFY_SECRET_FILE=secret")
    site.wait_until_healthy("RAFTIFY_SECRET_FILE=secret")
    site.copy("web.token", 4)
    writer = site.start_writer("RAFTIFY_ACCESS_TOKEN_FILE=web.token")
    old_token = f"RAFTIFY_ACCESS_TOKEN={site.read('web.token')}"

    site.follow("add a new secret")
    new_secret = f"RAFTIFY_SECRET={site.read('new-secret')}"
    for node_id, addr in zip(NODE_IDS, site.addrs, strict=True):
        site.copy("secret", node_id)
        eventually("the node accepts the new secret", lambda addr=addr: site.serves(addr, new_secret))
        assert site.serves(addr, old_token)
        wait_for_writes(writer)

    site.follow("replace the tokens")
    site.copy("web.token", 4)
    wait_for_writes(writer)

    site.follow("remove the old secret")
    for node_id, addr in zip(NODE_IDS, site.addrs, strict=True):
        site.copy("secret", node_id)
        eventually("the node rejects the old token", lambda addr=addr: not site.serves(addr, old_token))
        wait_for_writes(writer)

    stop_writer(writer)
    site.wait_until_healthy(new_secret)
    site.check_no_write_was_lost("RAFTIFY_ACCESS_TOKEN_FILE=web.token")


def test_a_rotation_of_the_variable_loses_no_write(site: Site) -> None:
    old_secret = f"RAFTIFY_SECRET={site.read('secret')}"
    for node_id in NODE_IDS:
        site.start(node_id, old_secret)
    site.wait_until_healthy(old_secret)
    old_writer = site.start_writer(f"RAFTIFY_ACCESS_TOKEN={site.read('web.token')}")

    site.follow("add a new secret")
    site.restart_each(f"RAFTIFY_SECRET={site.read('secret')}")

    site.follow("replace the tokens")
    tokens = f"RAFTIFY_ACCESS_TOKEN={site.read('web.token')}"
    writer = site.start_writer(tokens)
    stop_writer(old_writer)

    site.follow("remove the old secret")
    site.restart_each(f"RAFTIFY_SECRET={site.read('secret')}")
    wait_for_writes(writer)
    stop_writer(writer)

    assert not any(site.serves(addr, old_secret) for addr in site.addrs)
    site.check_no_write_was_lost(tokens)


def test_a_plaintext_cluster_gets_a_secret_without_losing_a_write(site: Site) -> None:
    secret, token = f"RAFTIFY_SECRET={site.read('secret')}", f"RAFTIFY_ACCESS_TOKEN={site.read('web.token')}"
    for node_id in NODE_IDS:
        site.start(node_id, "RAFTIFY_INSECURE=1")
    site.wait_until_healthy()
    old_writer = site.start_writer()

    site.restart_each(secret, "RAFTIFY_INSECURE=1")

    writer = site.start_writer(token)
    stop_writer(old_writer)

    site.restart_each(secret)
    wait_for_writes(writer)
    stop_writer(writer)

    assert not any(site.serves(addr) for addr in site.addrs)
    site.check_no_write_was_lost(token)
