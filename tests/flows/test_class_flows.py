"""A replicated class on three processes with the default settings: its clients, the CLI, and failures."""

import sys
from contextlib import ExitStack

import pytest
from accounts import Accounts
from child_environment import environment
from cli_runner import answer, raftify_cli
from cluster import free_addrs
from locations import PROGRAMS
from polling import TIMEOUT, eventually
from processes import Process

from raftify_ffi import RaftServiceClient, Refused, connect_blocking


class Nodes(ExitStack):
    def __init__(self, directory):
        super().__init__()
        self.directory, self.addrs, self.processes = directory, free_addrs(3), {}

    def start(self, *node_ids):
        for node_id in node_ids:
            command = [sys.executable, str(PROGRAMS / "accounts_node.py"), str(node_id), *self.addrs]
            self.processes[node_id] = self.enter_context(Process(command, self.directory, environment()))
        for node_id in node_ids:
            self.processes[node_id].wait_for_line("serves at", TIMEOUT)

    def assert_balances(self, expected):
        for addr in self.addrs:
            with connect_blocking(addr) as client:
                assert client.within(TIMEOUT).call(Accounts.all) == expected, addr


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.start(1, 2, 3)
        yield nodes


@pytest.fixture
def client(nodes):
    with connect_blocking(*nodes.addrs) as client:
        yield client


def test_a_command_reaches_every_node_and_a_refused_one_changes_nothing(nodes, client):
    assert client.within(TIMEOUT).call(Accounts.deposit, "ann", 5) == 5
    with pytest.raises(Refused, match="not enough money"):
        client.within(TIMEOUT).call(Accounts.withdraw, "ann", 6)
    nodes.assert_balances({"ann": 5})


async def test_an_async_client_needs_the_address_of_only_one_node(nodes):
    for count, addr in enumerate(nodes.addrs, start=1):
        async with await RaftServiceClient.build(addr) as client:
            assert await client.within(TIMEOUT).call(Accounts.deposit, "ann") == count


def test_writes_continue_after_the_leader_is_killed(nodes, client):
    client.within(TIMEOUT).call(Accounts.deposit, "ann", 5)
    leader = eventually("a leader is known", lambda: client.status(timeout=TIMEOUT).leader_id)
    nodes.processes[leader].kill()
    assert client.within(TIMEOUT).call(Accounts.deposit, "ann", 2) == 7
    nodes.start(leader)
    nodes.assert_balances({"ann": 7})


def test_the_state_survives_a_kill_of_all_nodes(nodes, client):
    client.within(TIMEOUT).call(Accounts.deposit, "in the snapshot")
    client.snapshot(timeout=TIMEOUT)
    client.within(TIMEOUT).call(Accounts.deposit, "in the log")
    for process in nodes.processes.values():
        process.kill()
    nodes.start(1, 2, 3)
    nodes.assert_balances({"in the snapshot": 1, "in the log": 1})


def test_the_debug_commands_show_a_node_and_its_log(nodes, client, tmp_path):
    client.within(TIMEOUT).call(Accounts.deposit, "ann", 5)
    nodes.assert_balances({"ann": 5})
    node = answer(raftify_cli(tmp_path, "debug", "node", nodes.addrs[1], "--timeout", "60"))
    assert node["node_id"] == 2
    nodes.processes[2].kill()
    assert "deposit" in str(answer(raftify_cli(tmp_path, "debug", "persisted", "logs/node-2")))
