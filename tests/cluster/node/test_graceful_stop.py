"""The final snapshot of a graceful stop (S41). `engine/sim/restarts.rs` tries the orders in which nodes can stop."""

import asyncio

import pytest

from raftify_ffi import Closed, Datastore, Replicated, command
from support.polling import TIMEOUT, until


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


class StoredCounter(Datastore):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


@pytest.mark.parametrize("cls", [Counter, StoredCounter])
async def test_a_node_warns_if_no_majority_has_confirmed_its_last_command(raft_cluster, caplog, cls):
    cluster = await raft_cluster(cls)
    leader = await cluster.wait_settled()
    await leader.raft.call(cls.add)
    for node in cluster.nodes:
        if node is not leader:
            await node.kill(settle=False)

    last_index = leader.raft.status.last_index
    call = asyncio.ensure_future(leader.raft.call(cls.add))
    await until(lambda: leader.raft.status.last_index > last_index)
    await leader.stop()

    with pytest.raises(Closed):
        await call
    assert "stopping without a snapshot of the whole log" in caplog.text
    assert "no majority has confirmed its log" in caplog.text
    assert ("with the same code" in caplog.text) == (cls is Counter)


def release(version):
    class Versioned(Replicated, version=version):
        value: int = 0

        @command
        def add(self) -> None:
            self.value += 1

        if version == 2:

            @command(since=2)
            def reset(self) -> None:
                self.value = 0

    return Versioned


@pytest.mark.parametrize("has_final_snapshot", [True, False])
async def test_a_node_that_was_rolled_back_too_far_stops_and_names_the_version(
    raft_cluster, caplog, has_final_snapshot
):
    deployed = release(1)
    cluster = await raft_cluster(lambda: deployed(), nodes=1, shutdown_snapshot_timeout=10 * TIMEOUT)
    node = cluster[1]
    await node.raft.call(deployed.add)  # a state that the old release can rebuild, but not store
    deployed = release(2)
    await node.restart()
    await node.raft.set_version(2)
    await node.raft.call(deployed.add)
    await (node.stop() if has_final_snapshot else node.kill())

    deployed = release(1)
    await node.start(settle=False)
    await until(lambda: node.raft.status.error)
    await asyncio.wait_for(node.stop(), TIMEOUT)
    assert "stopping without applying the whole log: version 2" in caplog.text
    assert "the same code" not in caplog.text

    deployed = release(2)
    await node.start()
    assert node.raft.store.value == 2
