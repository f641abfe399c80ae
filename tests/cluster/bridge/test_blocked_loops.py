"""A node's home loop stands still while other event loops make calls. Each call ends by its
deadline, and says why."""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, RaftError, RaftServiceClient, RaftTimeout
from raftify_ffi._bridge import registry
from support.harness import free_addrs, one_node, quick_config
from support.node.blocked_loops import blocked
from support.node.blocked_loops import home as home
from support.plugins.deadlines import growing_timeouts
from support.state_machines.stores import KeyValue


@pytest.mark.hangs_after(30)
def test_a_node_is_closed_and_its_directory_free_also_where_its_loop_does_not_run(
    home: tuple[asyncio.AbstractEventLoop, Raft[Any]], tmp_path: Path
) -> None:
    loop, raft = home

    async def elsewhere() -> None:
        await raft.close(timeout=0.2)
        assert raft.is_finished()
        async with one_node(tmp_path, KeyValue()) as again:
            assert await again.read(lambda store: store.data) == {"a": "1"}

    asyncio.run(elsewhere())
    loop.run_until_complete(raft.close())
    assert loop not in registry._bridges


@pytest.mark.hangs_after(30)
def test_a_node_that_was_closed_without_its_loop_applies_nothing_when_that_runs_again(
    home: tuple[asyncio.AbstractEventLoop, Raft[Any]], tmp_path: Path
) -> None:
    loop, raft = home

    async def elsewhere() -> None:
        async with RaftServiceClient.connect(raft.addr) as client:
            before = (await client.status(timeout=20)).commit_index
            for timeout in growing_timeouts():
                with pytest.raises(RaftTimeout):
                    await raft.propose(b"b=2", timeout=timeout)
                if (await client.status(timeout=20)).commit_index > before:
                    break
        await raft.close(timeout=0.2)
        async with one_node(tmp_path, KeyValue()) as again:
            assert await again.read(lambda store: store.data) == {"a": "1", "b": "2"}

    asyncio.run(elsewhere())
    loop.run_until_complete(raft.close())
    assert raft.store.data == {"a": "1"}


@pytest.mark.hangs_after(60)
async def test_a_leader_whose_program_hangs_hands_over(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    peers = dict(enumerate(free_addrs(3), start=1))

    def build(node_id: int) -> Raft[Any]:
        return Raft.build(node_id, peers[node_id], KeyValue(), quick_config(tmp_path, hung_program=0.3), peers)

    over = threading.Event()
    hangs = build(1)

    async def elsewhere() -> None:
        async with hangs:
            await hangs.wait_for(leader=True)
            await asyncio.to_thread(over.wait)

    async with build(2) as second, build(3):
        running = asyncio.create_task(asyncio.to_thread(asyncio.run, elsewhere()))
        await second.wait_for(leader=True)
        while hangs.status.role != "leader":
            await second.transfer_leader(1)
        with blocked(hangs._running.home):  # type: ignore[union-attr]
            while second.status.leader_id in (1, None):
                # The commit is there, but the command waits for the program.
                with suppress(RaftError):
                    await second.propose(b"a=1", timeout=1)
        over.set()
        await running
    assert "the application has not read from this node for" in caplog.text
