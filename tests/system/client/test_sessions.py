"""`RaftServiceClient.connect(…, session=True)`: a proposal is applied once, however often it has to
be sent, and is answered with the result of that one time."""

import asyncio
import random
from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient
from support.faults.driven_nodes import cluster_of
from support.faults.history import DONE, write_on


@pytest.mark.parametrize("seed", [0])
async def test_members_killed_at_random_moments_and_no_call_fails(seed: int, tmp_path: Path, log_engine: str) -> None:
    rng = random.Random(seed)
    async with cluster_of(tmp_path, snapshot_entries=200, trailing_entries=50, log_engine=log_engine) as cluster:
        async with RaftServiceClient.connect(*cluster.addrs, session=True) as client:

            async def propose(data: bytes) -> bytes:
                return await client.propose(data, timeout=120)

            writers = [asyncio.create_task(write_on(propose, f"client.{n}", cluster.take)) for n in range(8)]
            for blow in rng.sample(["leader"] * 4 + ["pause"] * 2 + ["all"], 7):
                await cluster.acknowledged(rng.randrange(300))
                leader = await cluster.leader()
                victims = cluster.members if blow == "all" else [leader]
                if blow == "pause":
                    leader.pause()
                    await cluster.acknowledged(50)
                    leader.resume()
                    continue
                await asyncio.gather(*(victim.kill(settle=False) for victim in victims))
                await asyncio.gather(*(victim.start() for victim in victims))
            await cluster.acknowledged(100)
            failed = [write for write in cluster.history.writes.values() if write.ended and write.outcome != DONE]
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)
        assert not failed, failed
        done = cluster.history.count(DONE)
        assert len(await cluster.same_state()) >= done > 500
