"""A follower, the leader or all nodes are killed with kill -9, again and again at random moments
under load. On no node is an acknowledged command lost, doubled or moved, and no answer is wrong."""

import asyncio
import random
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient, RaftTimeout
from support.faults.driven_nodes import Cluster, Member, cluster_of
from support.faults.history import DONE, write_on
from support.plugins.leader_failures import Failure

#: The tests make hundreds of writes one after the other, on any disk.
pytestmark = pytest.mark.hangs_after(600)

#: The nodes that each blow kills. `twice` kills a node again while it starts.
BLOWS = ["follower"] * 7 + ["leader"] * 7 + ["two"] * 2 + ["all"] * 4 + ["twice"] * 4


async def strike(cluster: Cluster, blow: str, rng: random.Random) -> None:
    """Kills the nodes of this blow, and starts them again."""
    leader = await cluster.leader()
    followers = [member for member in cluster.members if member is not leader]
    victims = {
        "follower": rng.sample(followers, 1),
        "leader": [leader],
        "two": [leader, rng.choice(followers)],
        "all": list(cluster.members),
        "twice": rng.sample(cluster.members, 1),
    }[blow]
    await asyncio.gather(*(victim.kill(settle=False) for victim in victims))
    if len(victims) == 1:
        # In some rounds, the others make progress while the node is away.
        await cluster.acknowledged(rng.choice([0, 1, 100]))
    if blow == "twice":
        await victims[0].spawn()
        if rng.random() < 0.5:
            await victims[0].event("running")
        await victims[0].kill(settle=False)
    await asyncio.gather(*(victim.start(settle=False) for victim in victims))
    await asyncio.gather(*(victim.load(writers=3) for victim in victims))


@pytest.mark.parametrize(
    "kinds", [sorted(set(BLOWS)), pytest.param(BLOWS, marks=pytest.mark.deep)], ids=["few", "many"]
)
@pytest.mark.parametrize("seed", [0])
async def test_kills_at_random_moments_lose_nothing(
    seed: int, kinds: list[str], tmp_path: Path, log_engine: str
) -> None:
    rng = random.Random(seed)
    blows = rng.sample(kinds, len(kinds))
    # The numbers are small, so that snapshots, compaction and both ways of catching up happen
    # within the test.
    async with cluster_of(tmp_path, snapshot_entries=400, trailing_entries=100, log_engine=log_engine) as cluster:
        async with RaftServiceClient.connect(*cluster.addrs) as client:

            async def propose(data: bytes) -> bytes:
                return await client.propose(data, timeout=10)

            outside = [asyncio.create_task(write_on(propose, f"client.{number}", cluster.take)) for number in range(3)]
            await asyncio.gather(*(member.load(writers=3) for member in cluster.members))
            for blow in blows:
                await cluster.acknowledged(rng.randrange(50, 200))
                await strike(cluster, blow, rng)
            await cluster.acknowledged(100)
            await asyncio.gather(*(member.call("stop_load") for member in cluster.members))
            for task in outside:
                task.cancel()
            await asyncio.gather(*outside, return_exceptions=True)
        done = cluster.history.count(DONE)
        journal = await cluster.same_state()
        assert len(journal) >= done > len(blows) * 50
        for writers in ("client.", "1.", "2.", "3."):
            assert any(value.startswith(writers) for value in journal)
        # All nodes start once more, with nothing but their disks.
        await asyncio.gather(*(member.kill() for member in cluster.members))
        await asyncio.gather(*(member.start() for member in cluster.members))
        assert await cluster.same_state() == journal


async def test_every_member_can_be_the_one_that_fails_with_proposals_under_way(
    tmp_path: Path, log_engine: str, failure: Failure
) -> None:
    """Followers propose while the leader fails. Each proposal ends, and its error is right
    about the outcome."""
    async with cluster_of(tmp_path, log_engine=log_engine) as cluster:
        for round_ in range(4):
            leader = await cluster.leader()
            followers: list[Member] = [member for member in cluster.members if member is not leader]
            under_way = [
                asyncio.create_task(cluster.write(follower, f"{round_}/{follower.node_id}/{number}", timeout=20))
                for number in range(100)
                for follower in followers
            ]
            await cluster.acknowledged(20)
            failure.fail_process(leader.process)
            outcomes = await asyncio.gather(*under_way, return_exceptions=True)
            assert not any(type(outcome) is RaftTimeout for outcome in outcomes), outcomes
            await leader.kill(settle=False)
            await leader.start()
        await cluster.same_state()
