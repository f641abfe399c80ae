"""A replicated class on three processes: its clients, the CLI, and failures."""

import pytest

from raftify_ffi import RaftServiceClient, Refused
from support.harness import ProcessCluster, script
from support.polling import TIMEOUT
from support.running.cli_runner import answer, raftify_cli
from support.state_machines.accounts import Accounts


def assert_balances(cluster, expected):
    for node in cluster.running:
        with node.connect() as client:
            assert client.call(Accounts.all) == expected, node


@pytest.fixture
def cluster(tmp_path):
    with ProcessCluster(tmp_path, script("accounts_node.py")) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with cluster.connect() as client:
        yield client


def test_a_command_reaches_every_node_and_a_refused_one_changes_nothing(cluster, client):
    assert client.call(Accounts.deposit, "ann", 5) == 5
    with pytest.raises(Refused, match="not enough money"):
        client.call(Accounts.withdraw, "ann", 6)
    assert_balances(cluster, {"ann": 5})


async def test_an_async_client_needs_the_address_of_only_one_node(cluster):
    for count, addr in cluster.addrs.items():
        async with await RaftServiceClient.build(addr) as client:
            assert await client.call(Accounts.deposit, "ann") == count


def test_writes_continue_after_the_leader_is_killed(cluster, client):
    client.call(Accounts.deposit, "ann", 5)
    leader = cluster.leader()
    leader.kill(settle=False)
    assert client.call(Accounts.deposit, "ann", 2) == 7
    leader.start()
    assert_balances(cluster, {"ann": 7})


def test_the_state_survives_a_kill_of_all_nodes(cluster, client):
    client.call(Accounts.deposit, "in the snapshot")
    client.snapshot(timeout=TIMEOUT)
    client.call(Accounts.deposit, "in the log")
    cluster.kill()
    cluster.start()
    assert_balances(cluster, {"in the snapshot": 1, "in the log": 1})


def test_the_debug_commands_show_a_node_and_its_log(cluster, client, tmp_path):
    client.call(Accounts.deposit, "ann", 5)
    assert_balances(cluster, {"ann": 5})
    node = answer(raftify_cli(tmp_path, "debug", "node", cluster[2].addr, "--timeout", "60"))
    assert node["node_id"] == 2
    cluster[2].kill()
    assert "deposit" in str(answer(raftify_cli(tmp_path, "debug", "persisted", "logs/node-2")))
