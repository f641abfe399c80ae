"""A follower that catches up stays within `disk_quota`, and a node that ran out of room can follow its own advice."""

from __future__ import annotations

from pathlib import Path

import pytest
from cluster import free_addrs, quick_config
from stores import KeyValue

from raftify_ffi import DiskFull, Raft, RaftError

QUOTA = 8 << 20
TIMEOUT_S = 120.0


async def test_a_node_that_stopped_at_its_quota_starts_with_a_higher_one(tmp_path: Path, log_engine: str) -> None:
    (addr,) = free_addrs(1)
    settings = {"snapshot_entries": 0, "snapshot_bytes": 0, "log_engine": log_engine}
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path, disk_quota=QUOTA, **settings)) as node:
        with pytest.raises(RaftError):
            while True:
                await node.propose(b"key=" + b"x" * 200_000, timeout=TIMEOUT_S)
        with pytest.raises(DiskFull, match="raise disk_quota, then start the node again") as caught:
            await node.wait()
    assert "snapshot" not in caught.value.message.removeprefix(str(caught.value.path))
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path, disk_quota=2 * QUOTA, **settings)) as node:
        await node.propose(b"key=value", timeout=TIMEOUT_S)
