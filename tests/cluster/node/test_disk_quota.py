"""A follower that catches up stays within `disk_quota`, and a node that ran out of room can follow its own advice."""

from pathlib import Path

import pytest

from raftify_ffi import DiskFull, Raft, RaftError
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue

QUOTA = 8 << 20


@pytest.mark.parametrize("size", [20_000, 600_000])
async def test_a_follower_catches_up_with_a_log_larger_than_its_quota(
    tmp_path: Path, log_engine: str, size: int
) -> None:
    one_addr, two_addr = free_addrs(2)
    config = quick_config(tmp_path, disk_quota=QUOTA, log_engine=log_engine)
    # Otherwise the leader would take a snapshot for the follower, because that is much smaller than the log.
    without_snapshots = quick_config(tmp_path, snapshot_entries=0, snapshot_bytes=0)
    async with Raft.build(1, one_addr, KeyValue(), without_snapshots) as leader:
        async with Raft.build(2, two_addr, KeyValue(), config, {1: one_addr}) as follower:
            await leader.members.add(2, two_addr, learner=True)
            await follower.wait_for(ready=True, timeout=TIMEOUT)
        commands = [b"key=%d" % number + b"x" * size for number in range(3 * QUOTA // size)]
        await leader.propose_many(commands, timeout=TIMEOUT)
        async with Raft.build(2, two_addr, KeyValue(), config, {1: one_addr}) as follower:
            await follower.wait_for(applied=leader.status.applied_index, timeout=TIMEOUT)
            assert follower.store.snapshot() == leader.store.snapshot()
            assert follower.store.applied == len(commands), "the follower was sent entries, not a snapshot"


async def test_a_node_that_stopped_at_its_quota_starts_with_a_higher_one(tmp_path: Path, log_engine: str) -> None:
    (addr,) = free_addrs(1)
    settings = {"snapshot_entries": 0, "snapshot_bytes": 0, "log_engine": log_engine}
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path, disk_quota=QUOTA, **settings)) as node:
        with pytest.raises(RaftError):
            while True:
                await node.propose(b"key=" + b"x" * 200_000, timeout=TIMEOUT)
        with pytest.raises(DiskFull, match="raise disk_quota, then restart the node") as caught:
            await node.wait()
    assert "snapshot" not in caught.value.message.removeprefix(str(caught.value.path))
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path, disk_quota=2 * QUOTA, **settings)) as node:
        await node.propose(b"key=value", timeout=TIMEOUT)
