"""A new cluster of a class whose version is not the first."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import Raft, Replicated, command
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.polling import TIMEOUT, until


class Second(Replicated, name="Counter", version=2):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


class Third(Replicated, name="Counter", version=3):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value


async def test_a_leader_names_no_version_before_its_cluster_has_one(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    peers = dict(enumerate(free_addrs(2), start=1))
    config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS)
    async with Raft.build(1, peers[1], Second(), config, peers) as first:
        # Without a common version, the leader does not bootstrap the cluster. Otherwise this state is brief.
        async with Raft.build(2, peers[2], Third(), config, peers) as other:
            await until(lambda: first.status.is_leader or other.status.is_leader)
            await asyncio.sleep(0.3)

        async with Raft.build(2, peers[2], Second(), config, peers):
            assert await first.within(TIMEOUT).call(Second.add) == 1
    assert "starts with version 1" not in caplog.text
