"""A call in flight survives the reset of the connections between its node and the leader (S15, three outcomes)."""

import asyncio

import pytest

from raftify_ffi import kit
from raftify_ffi.testing import RaftClusters
from support.harness import SLOW_ELECTIONS

#: Less than the five election timeouts after which a follower gives up on a lost command.
TIMEOUT_S = 25.0


@pytest.mark.parametrize("reset", ["leader", "follower"])
async def test_a_forwarded_command_is_applied_once_after_a_reset(raft_cluster: RaftClusters, reset: str) -> None:
    cluster = await raft_cluster(kit.SharedState, nodes=3, raft_config=SLOW_ELECTIONS)
    leader, follower = cluster.leader, cluster.followers[0]
    visits = kit.on(follower.raft).within(TIMEOUT_S).counter("visits")
    assert await visits.add(1) == 1
    term = leader.status.term
    with cluster.partition([follower]):
        adding = asyncio.ensure_future(visits.add(1))
        # Meanwhile, the follower's command reaches the relay, which holds it.
        for _ in range(5):
            await kit.on(leader.raft).within(TIMEOUT_S).counter("other").add(1)
        await cluster._links.drop((leader if reset == "leader" else follower).id)
    assert await adding == 2
    assert await visits.add(1) == 3
    assert leader.status.term == term
