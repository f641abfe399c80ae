"""A node that has come back: when it is ready, and which commands it is given again."""

from pathlib import Path

import pytest

from raftify_ffi import Closed, Leadership, NoLeader, Raft
from support.harness import free_addrs, one_node, quick_config
from support.state_machines.stores import KeyValue


async def test_a_node_that_has_ended_is_not_ready_any_more_and_knows_no_leader(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        await raft.wait_for(ready=True, leader=True)
        index = raft.status.applied_index
    for call in (raft.wait_for(ready=True), raft.wait_for(leader=True), raft.wait_for(applied=index + 1)):
        with pytest.raises(Closed, match="node 1 has stopped"):
            await call
    # The store still has what it had.
    assert (await raft.wait_for(applied=index)).applied_index >= index


async def test_a_node_that_no_leader_tells_what_is_committed_says_so_when_it_is_not_ready(tmp_path: Path) -> None:
    addrs = free_addrs(3)
    async with Raft.build(1, addrs[0], KeyValue(), quick_config(tmp_path), dict(enumerate(addrs, 1))) as raft:
        with pytest.raises(NoLeader, match=r"node 1 was not ready within 0\.3 s: .* no leader has confirmed"):
            await raft.wait_for(ready=True, timeout=0.3)


async def test_what_leadership_gives_has_a_public_name(tmp_path: Path) -> None:
    async with one_node(tmp_path, KeyValue()) as raft:
        assert isinstance(raft.leadership(), Leadership)
