"""The harness's back end for nodes in the test's event loop."""

from support.harness import LoopCluster, wait_settled
from support.state_machines.accounts import Accounts


def assert_settled(cluster, balance):
    running = [node for node in cluster.nodes if node.is_running]
    assert {node.status.leader_id for node in running} == {cluster.leader.id}
    assert [node.store.balance for node in running] == [{"ann": balance}] * len(running)


async def test_each_step_returns_a_settled_cluster(tmp_path):
    async with LoopCluster(Accounts, tmp_path) as cluster:
        first = cluster.leader
        for step in (first.stop, first.start, first.restart, lambda: cluster.transfer(first), first.kill):
            balance = await cluster.call(Accounts.deposit, "ann")
            await step()
            assert_settled(cluster, balance)
        assert await wait_settled([node.raft for node in cluster.nodes]) is cluster.leader.raft


async def test_steps_return_during_a_partition_and_without_a_majority(tmp_path):
    async with LoopCluster(Accounts, tmp_path) as cluster:
        cut_off, other = cluster.followers
        with cluster.partition([cut_off]):
            await cluster.call(Accounts.deposit, "ann")
            await other.restart()
            assert (other.store.balance, cut_off.store.balance) == ({"ann": 1}, {})
            await other.kill()
        await cluster.start()
        assert_settled(cluster, 1)
