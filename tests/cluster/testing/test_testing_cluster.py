"""`raft_cluster`, as docs/testing.md describes it."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, InvalidConfig, NoLeader, RaftServiceClient, Role
from raftify_ffi.testing import Cluster, RaftClusters
from support.polling import TIMEOUT
from support.state_machines.accounts import Accounts
from support.state_machines.stores import AsyncKeyValue, KeyValue, Rows


async def test_a_leader_that_is_cut_off_commits_nothing_and_follows_afterwards(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    await cluster.call(Accounts.deposit, "ann", 100)
    old = cluster.leader
    with cluster.partition([old]):
        alone = asyncio.ensure_future(old.raft.call(Accounts.deposit, "bob", 1))
        assert await cluster.call(Accounts.deposit, "ann", 1) == 101
        assert cluster.leader is not old
        assert old.store.balance == {"ann": 100}
    await asyncio.gather(alone, return_exceptions=True)
    assert await cluster.states_equal()
    assert old.store.balance["ann"] == 101
    assert old.status.role is Role.FOLLOWER


async def test_without_a_majority_there_is_no_leader_and_the_reason_is_told(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    with cluster.partition([1], [2], [3]), pytest.raises(NoLeader, match="a majority of the 3 nodes must be running"):
        await cluster.call(Accounts.total)
    await cluster[1].kill()
    await cluster[2].stop()
    with pytest.raises(NoLeader, match="currently has no leader"):
        _ = cluster.leader
    await cluster[1].start()
    await cluster[2].restart()
    assert await cluster.call(Accounts.total) == 0


async def test_a_partition_that_is_left_by_an_exception_is_over(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    with pytest.raises(KeyError), cluster.partition([1, 2], [3]), cluster.partition([1], [2, 3]):
        raise KeyError
    await cluster.call(Accounts.deposit, "ann", 1)
    assert await cluster.states_equal()


async def test_states_that_differ_are_told_by_place(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    await cluster.call(Accounts.deposit, "ann", 1)
    assert await cluster.states_equal()
    cluster[2].store.balance["ann"] = 5
    found = await cluster.states_equal()
    assert not found
    assert repr(found) == "Accounts.balance['ann'] is 1 on node 1, but 5 on node 2"
    with pytest.raises(AssertionError, match=r"Accounts.balance\['ann'\] is 1 on node 1, but 5 on node 2"):
        assert cluster.states_equal()


async def test_every_node_of_a_new_cluster_has_joined(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts, nodes=5)
    bootstrap_index = 3  # after the initial snapshot and the leader's first entry
    assert all(node.status.commit_index >= bootstrap_index for node in cluster.nodes)


async def test_after_a_restart_of_all_the_states_can_be_compared_at_once(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Accounts)
    await cluster.call(Accounts.deposit, "ann", 100)
    await cluster.leader.kill()
    assert await cluster.call(Accounts.total) == 100
    with cluster.partition([1], [2, 3]):
        pass
    await cluster.restart_all()
    assert cluster.states_equal()
    with cluster.partition([1, 2], [3]):
        await cluster.call(Accounts.deposit, "ann", 1)
        await cluster.settle()
        assert cluster[1].store.balance == cluster[2].store.balance == {"ann": 101}
    with pytest.raises(InvalidArgument, match=r"node 3 has not caught up .* assert await cluster"):
        assert cluster.states_equal()


async def test_a_snapshot_that_is_awaited_is_compared_by_awaiting(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(AsyncKeyValue)
    await cluster.propose(b"a=1")
    with pytest.raises(InvalidArgument, match="snapshot must be awaited"):
        assert cluster.states_equal()
    assert await cluster.states_equal()


async def test_a_store_of_bytes_runs_in_it_and_clients_reach_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(KeyValue, nodes=2, on_apply_error="stop")
    await cluster.propose(b"a=1")
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        assert await client.propose(b"a=2", timeout=TIMEOUT) == b"1"
    assert await cluster.read(lambda store: store.data["a"]) == "2"
    await cluster.restart_all()
    assert await cluster.propose(b"a=3") == b"2"
    assert await cluster.states_equal()


async def test_a_store_with_a_state_on_disk_finds_its_file_by_the_nodes_id(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(lambda node_id: Rows(tmp_path / f"{node_id}.sqlite"))
    await cluster.propose(b"a")
    await cluster.settle()
    await cluster.restart_all()
    assert cluster.states_equal()
    assert {node.store.path.stem: len(node.store.rows()) for node in cluster.nodes} == {"1": 1, "2": 1, "3": 1}


def test_nothing_is_left_on_the_loop_once_a_cluster_is_closed(tmp_path: Path) -> None:
    async def run(directory: Path) -> set[asyncio.Task[Any]]:
        async with Cluster(Accounts, directory):
            pass
        return asyncio.all_tasks() - {asyncio.current_task()}  # type: ignore[arg-type]

    for number in range(5):
        assert not asyncio.run(run(tmp_path / str(number)))


async def test_wrong_use_is_told_with_the_way_out(tmp_path: Path, raft_cluster: RaftClusters) -> None:
    made: list[tuple[Any, dict[str, Any], type[Exception], str]] = [
        (Accounts(), {}, InvalidArgument, "pass the class, Accounts"),
        (Accounts, {"nodes": 0}, InvalidArgument, "1 to 9 nodes"),
        (Accounts, {"log_dir": "x"}, InvalidArgument, "log_dir is set by"),
        (Accounts, {"tick_interval": -1}, InvalidConfig, "tick_interval"),
        (Accounts, {"ticks": 1}, TypeError, "ticks"),
    ]
    for store, settings, kind, said in made:
        with pytest.raises(kind, match=said):
            await raft_cluster(store, **settings)
    cluster = await raft_cluster(Accounts, nodes=2)
    wrong: list[tuple[tuple[Any, ...], str]] = [
        ((1, 2), r"partition\(\[1\], \[2, 3\]\)"),
        (([1], [1, 2]), "node 1 is in two groups"),
        (([1, 2],), "all nodes are in one group"),
        (([4],), "there is no node 4; the node ids are 1, 2"),
    ]
    for groups, said in wrong:
        with pytest.raises(InvalidArgument, match=said), cluster.partition(*groups):
            pass
    with pytest.raises(InvalidArgument, match="after the partition"), cluster.partition([1]):
        await cluster.states_equal()
    with pytest.raises(InvalidArgument, match="was not started"):
        await Cluster(Accounts, tmp_path).call(Accounts.total)
    with pytest.raises(InvalidArgument, match="is already running"):
        await cluster[1].start()
    await cluster[1].kill()
    with pytest.raises(InvalidArgument, match="node 1 is not running"):
        await cluster[1].kill()
