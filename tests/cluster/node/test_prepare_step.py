"""The prepare step (S27) and the state quota (S28), on real nodes."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidArgument,
    QuotaExceeded,
    QuotaStatus,
    RaftServiceClient,
    Refused,
)
from support.harness import LoopCluster
from support.node.prepare_step import Heap, Names
from support.polling import TIMEOUT, until


async def test_every_route_gets_results_replies_and_rejections(tmp_path: Path) -> None:
    async with LoopCluster(Names, tmp_path) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        async with (
            RaftServiceClient.connect(follower.raft.addr, session=True) as in_session,
            RaftServiceClient.connect(follower.raft.addr, session=False) as plain,
        ):
            routes: list[Any] = [leader.raft, follower.raft, in_session, plain]
            for position, route in enumerate(routes):
                name = b"name %d" % position
                assert await route.propose(name, timeout=TIMEOUT) == b"%d" % position
                with pytest.raises(Refused, match="the name is taken") as caught:
                    await route.propose(name, timeout=TIMEOUT)
                assert (caught.value.code, caught.value.committed) == ("taken", False)
                assert await route.propose(b"unlock", timeout=TIMEOUT) == b"%d names" % (position + 1)
            calls = [route.propose(b"%d" % number, timeout=TIMEOUT) for number in range(50) for route in routes]
            results = await asyncio.gather(*calls, return_exceptions=True)
        assert sorted(int(one) for one in results if isinstance(one, bytes)) == list(range(4, 54))
        assert sum(isinstance(one, Refused) for one in results) == 150
        assert len(await follower.raft.read(lambda store: store.names)) == 54


async def test_waiting_commands_keep_their_order_and_survive_a_leader_change(tmp_path: Path) -> None:
    async with LoopCluster(Names, tmp_path) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        await follower.raft.propose(b"lock", timeout=TIMEOUT)
        waiting = [asyncio.ensure_future(follower.raft.propose(name, timeout=TIMEOUT)) for name in (b"a", b"b", b"c")]
        await until(lambda: b"c" in leader.store.offered)
        await leader.raft.propose(b"unlock", timeout=TIMEOUT)
        assert await asyncio.gather(*waiting) == [b"0", b"1", b"2"]

        await leader.raft.propose(b"lock", timeout=TIMEOUT)
        own = asyncio.ensure_future(leader.raft.propose(b"d", timeout=TIMEOUT))
        await until(lambda: b"d" in leader.store.offered)
        await cluster.transfer(follower)
        assert await own == b"3"
        assert (leader.store.discards, leader.store.locked) == (1, False)


async def test_a_burst_stops_at_the_quota_and_writes_resume_once_there_is_room(tmp_path: Path) -> None:
    async with LoopCluster(Heap, tmp_path, state_quota=1_000_000) as cluster:
        follower = cluster.followers[0].raft
        calls = [node.raft.propose(b"add", timeout=TIMEOUT) for _ in range(200) for node in cluster.nodes]
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert (results.count(b""), sum(isinstance(one, QuotaExceeded) for one in results)) == (100, 500)
        async with RaftServiceClient.connect(follower.addr) as client:
            for command in (b"add", b"\xff makes frees_space raise"):
                with pytest.raises(QuotaExceeded, match="quota of 1000000 bytes") as caught:
                    await client.propose(command, timeout=TIMEOUT)
                assert (caught.value.committed, caught.value.retryable) == (False, False)
            assert await follower.read(lambda store: store.size) == 1_000_000
            await until(lambda: follower.status.quota == QuotaStatus(1_000_000, 1_000_000, enforced=True))
            await client.propose(b"free", timeout=TIMEOUT)
            await client.propose(b"add", timeout=TIMEOUT)


async def test_a_quota_that_was_set_online_survives_snapshots_and_restarts(tmp_path: Path) -> None:
    async with LoopCluster(Heap, tmp_path, state_quota=10_000, enforce_state_quota=False) as cluster:
        for _ in range(3):
            await cluster.propose(b"add")
        assert cluster.leader.status.quota.enforced is False  # type: ignore[union-attr]
        await cluster.followers[0].raft.set_state_quota(40_000)
        await cluster.leader.raft.snapshot()
        await cluster.restart_all()
        await cluster.leader.raft.propose(b"add", timeout=TIMEOUT)
        with pytest.raises(QuotaExceeded):
            await cluster.leader.raft.propose(b"add", timeout=TIMEOUT)
        async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
            await client.set_state_quota(None)
            await client.propose(b"add", timeout=TIMEOUT)
            for invalid in (0, -1, True, "1 GB"):
                with pytest.raises(InvalidArgument, match="positive number of bytes"):
                    await client.set_state_quota(invalid)  # type: ignore[arg-type]
