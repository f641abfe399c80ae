"""A datastore's `upgrade` that release 0.9.0 has logged keeps its rules for ranges, values and transactions."""

import asyncio

import pytest

from raftify_ffi._formats import NEWEST_FORMAT
from support.compat import directories
from support.compat.format_9_upgrade import ARCHIVE, PEERS, PORTS
from support.compat.released import load
from support.harness import QUICK_ELECTIONS, free_addrs, nodes_at, peer_list
from support.polling import until
from support.programs.format_9_node import OldVault, Vault
from support.replicated.datastores import Pair
from support.running.cli_runner import raftify_cli


@pytest.fixture
def directory(tmp_path):
    return directories.unpack(ARCHIVE, "vault", tmp_path)


async def assert_replays(directory, log_dir, peers):
    recorded = load(directory / "expected.json")
    assert recorded["format"] == 9

    async with nodes_at(log_dir, peers, lambda _: Vault(), raft_config=QUICK_ELECTIONS) as (raft,):
        await until(lambda: raft.status.format.active == NEWEST_FORMAT)
        assert await raft.call(Vault.everything) == recorded["state"]


@pytest.mark.xdist_group("recorded members")
async def test_a_log_replays_to_its_state(directory):
    assert not list(directory.glob("logs/*/snapshots/*"))
    with directories.addresses(ports=PORTS):
        await assert_replays(directory, directory / "logs", PEERS)


async def test_an_archive_replays_to_its_state(directory):
    peers = {1: free_addrs(1)[0]}
    index = str(load(directory / "expected.json")["index"])
    arguments = [
        "archive",
        "restore",
        "archive",
        "--to-index",
        index,
        "--peers",
        peer_list(peers),
        "--into",
        "restored",
    ]
    done = await asyncio.to_thread(raftify_cli, directory, *arguments)
    assert done.returncode == 0, done.stderr

    await assert_replays(directory, directory / "restored", peers)


async def test_the_same_upgrade_has_the_new_rules_in_the_newest_format(directory):
    pair = Pair(OldVault)
    pair.call(OldVault.fill)
    await pair.restart(Vault)
    await pair.upgrade(2)

    old, new = load(directory / "expected.json")["state"], pair.state.outcomes
    assert (old["None in a range"], new["None in a range"]) == ("[1, 2]", "[2]")
    assert (old["NaN in a range"], new["NaN in a range"]) == ("2", "1")
    assert (old["naive bound"], new["naive bound"][:9]) == ("2", "TypeError")
    assert (old["text prefix"][:9], new["text prefix"]) == ("TypeError", "1")
    assert (old["object without a node"], new["object without a node"][:15]) == ("-5", "InvalidArgument")
