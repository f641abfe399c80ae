"""A node that has come back: when it is ready, and which commands it is given again."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Applied, Raft, RaftTimeout
from support.harness import free_addrs, nodes_in_one_loop, one_node, quick_config
from support.state_machines.stores import KeyValue, Scripted


async def test_a_node_is_ready_once_its_store_has_what_was_committed_before_it_started(tmp_path: Path) -> None:
    store = Scripted()
    async with one_node(tmp_path, store, shutdown_snapshot_timeout=0) as raft:
        store.gate.set()
        await raft.propose_many([b"a=1", b"wait", b"b=2"])
    store = Scripted()
    async with Raft.build(1, free_addrs(1)[0], store, quick_config(tmp_path)) as raft:
        await raft.wait_for(leader=True)
        await store.entered.wait()
        # There is a leader, but the log is still being replayed.
        with pytest.raises(RaftTimeout) as caught:
            await raft.wait_for(ready=True, timeout=0.1)
        status = raft.status
        assert 0 < status.applied_index < status.commit_index
        assert str(caught.value).startswith(
            f"node 1 was not ready within 0.1 s: its store has applied {status.applied_index} of the {status.commit_index} entries"
        )
        assert "timeout=None" in str(caught.value)
        assert "b" not in store.data
        store.gate.set()
        await raft.wait_for(ready=True)
        assert store.data == {"a": "1", "b": "2"}
        assert (await asyncio.to_thread(lambda: asyncio.run(raft.wait_for(ready=True, leader=True)))).leader_id == 1


async def test_what_was_ready_stays_so_without_a_majority(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, KeyValue) as rafts:
        await rafts[0].propose(b"a=1")
        await rafts[0].wait_for(ready=True)
        await rafts[1].close()
        await rafts[2].close()
        await rafts[0].wait_for(ready=True, timeout=0)
        with pytest.raises(RaftTimeout):
            await rafts[0].read(timeout=0.1)


class Told(KeyValue):
    """A store that notes for each command whether it was replayed."""

    def __init__(self) -> None:
        super().__init__()
        self.told: dict[str, bool] = {}

    def apply(self, command: bytes, applied: Applied) -> Any:  # type: ignore[override]
        index, term, time = applied
        assert (index, term, time) == (applied.index, applied.term, applied.time)
        self.told[command.decode()] = applied.replayed
        return super().apply(command)


async def test_apply_is_told_which_commands_the_log_had_at_the_start(tmp_path: Path) -> None:
    async with one_node(tmp_path, Told(), shutdown_snapshot_timeout=0) as raft:
        await raft.propose_many([b"a=1", b"b=2"])
        assert raft.store.told == {"a=1": False, "b=2": False}
    async with one_node(tmp_path, Told()) as raft:
        await raft.propose(b"c=3")
        assert raft.store.told == {"a=1": True, "b=2": True, "c=3": False}
