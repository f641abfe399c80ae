"""A node becomes ready on its own, so a probe that does not wait sees it."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import Raft, RaftConfig, RaftTimeout
from support.harness import LoopCluster, quick_config
from support.polling import until
from support.state_machines.stores import KeyValue, Purses


async def is_ready(raft: Raft) -> bool:
    return await raft.readyz(timeout=0) == (200, "ok")


@pytest.mark.parametrize("store", [KeyValue, Purses])
async def test_a_probe_without_a_timeout_succeeds_once_there_is_a_majority(tmp_path: Path, store: type) -> None:
    async with LoopCluster(store, tmp_path) as cluster:
        for node in cluster.nodes:
            await node.kill(settle=False)
        await cluster[1].start(settle=False)
        await cluster[1].raft.wait_for(applied=cluster[1].status.commit_index)
        with pytest.raises(RaftTimeout, match="a majority of the voters must be running"):
            await cluster[1].raft.wait_for(ready=True, timeout=0)

        await cluster[2].start(settle=False)
        await until(lambda: is_ready(cluster[1].raft))
        await until(lambda: is_ready(cluster[2].raft))


async def test_a_node_is_not_ready_while_it_replays_its_log(tmp_path: Path) -> None:
    may_apply = asyncio.Event()

    class Gated(KeyValue):
        async def apply(self, command: bytes) -> bytes:
            await may_apply.wait()
            return super().apply(command)

    may_apply.set()
    async with LoopCluster(Gated, tmp_path) as cluster:
        node = cluster.followers[0]
        await node.kill()
        await cluster.propose(b"a=1")
        may_apply.clear()
        await node.start(settle=False)
        await until(lambda: node.status.commit_index >= cluster.leader.status.commit_index)
        was_ready = await is_ready(node.raft)
        may_apply.set()
        assert not was_ready
        await until(lambda: is_ready(node.raft))
        assert node.store.data == {"a": "1"}


@pytest.mark.parametrize("addr", ["127.0.0.1:0", "localhost:0"])
async def test_a_new_single_node_on_loopback_needs_no_election_timeout(tmp_path: Path, addr: str) -> None:
    config = quick_config(tmp_path, raft_config=RaftConfig(election_tick=100_000))
    async with Raft.build(1, addr, Purses(), config) as raft:
        assert await raft.call(Purses.put, "ann") == 1
