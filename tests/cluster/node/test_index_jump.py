"""A recovered node's log jumps to a much higher index (S23, rebuilt clusters)."""

import asyncio

from raftify_ffi import Raft
from raftify_ffi._ffi.offline import rebuild
from support.harness import QUICK_ELECTIONS, one_node, quick_config
from support.polling import until
from support.state_machines.stores import KeyValue


async def test_the_jump_does_not_count_as_unapplied_entries(tmp_path):
    may_restore = asyncio.Event()

    class SlowRestore(KeyValue):
        async def restore(self, snapshot):
            await may_restore.wait()
            super().restore(snapshot)

    async with one_node(tmp_path / "lost", KeyValue(), raft_config=QUICK_ELECTIONS) as lost:
        await lost.propose(b"a=1")
        await lost.close(timeout=0)  # without a final snapshot
    rebuild(tmp_path / "lost" / "node-1", tmp_path / "recovered", {1: lost.addr})

    config = quick_config(tmp_path / "recovered", raft_config=QUICK_ELECTIONS)
    async with Raft.build(1, lost.addr, SlowRestore(), config) as raft:
        await until(lambda: raft.status.commit_index - raft.status.applied_index > 10**9)
        proposing = asyncio.ensure_future(raft.propose(b"b=2"))
        await asyncio.wait([proposing], timeout=0.2)  # a rejection would come immediately
        may_restore.set()

        await proposing
        assert raft.store.data == {"a": "1", "b": "2"}
