"""The final snapshot of a graceful stop (S41). `engine/sim/restarts.rs` tries the orders in which nodes can stop."""

import asyncio

import pytest
from polling import until

from raftify_ffi import Closed, Replicated, command


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


async def test_a_node_warns_if_no_majority_has_confirmed_its_last_command(raft_cluster, caplog):
    cluster = await raft_cluster(Counter)
    leader = await cluster.wait_settled()
    await leader.raft.call(Counter.add)
    for node in cluster.nodes:
        if node is not leader:
            await node.kill(settle=False)

    last_index = leader.raft.status.last_index
    call = asyncio.ensure_future(leader.raft.call(Counter.add))
    await until(lambda: leader.raft.status.last_index > last_index)
    await leader.stop()

    with pytest.raises(Closed):
        await call
    assert "stopping without a snapshot of the whole log" in caplog.text
    assert "no majority has confirmed its log" in caplog.text
