"""What happens to a graceful stop when something else intervenes."""

import asyncio
from itertools import permutations

import pytest

from raftify_ffi import Closed, MachineFailed, Raft, Replicated, command
from raftify_ffi._node.stop_state import Phase, Reason, StopState
from support.harness import quick_config
from support.polling import TIMEOUT


class Counter(Replicated):
    total: int = 0

    @command
    def add(self) -> None:
        self.total += 1


class PausedSnapshot:
    """Keeps a node's snapshots waiting until `resume` is set."""

    def __init__(self, raft: Raft[Counter]) -> None:
        self.begun, self.resume = asyncio.Event(), asyncio.Event()
        self._snapshot = raft._driver.store.snapshot
        raft._driver.store.snapshot = self._take

    async def _take(self):
        self.begun.set()
        await self.resume.wait()
        return await self._snapshot()


def build(directory):
    return Raft.build(1, "127.0.0.1:0", Counter(), quick_config(directory, shutdown_snapshot_timeout=TIMEOUT))


async def begin_final_snapshot(raft):
    await raft.call(Counter.add)
    snapshot = PausedSnapshot(raft)
    closing = asyncio.create_task(raft.close())
    await snapshot.begun.wait()
    return snapshot, closing


def has_snapshot(directory):
    return bool(list(directory.glob("node-1/snapshots/*.snapshot")))


def test_the_phase_only_advances_and_the_first_reason_stays():
    steps = [
        (Phase.FINAL_SNAPSHOT, Reason.CLOSED),
        (Phase.CLOSING_ENGINE, Reason.STORE_FAILED),
        (Phase.CLOSING_STORE, Reason.ENGINE_STOPPED),
    ]
    for order in permutations(steps):
        stop = StopState()
        for count, (phase, reason) in enumerate(order, start=1):
            stop.advance(phase, reason)
            assert stop.phase is max(reached for reached, _ in order[:count])
            assert stop.reason.peek() is order[0][1]


async def test_commands_are_rejected_during_the_final_snapshot_and_a_second_close_waits_for_it(tmp_path):
    async with build(tmp_path) as raft:
        snapshot, closing = await begin_final_snapshot(raft)
        second = asyncio.create_task(raft.close())
        with pytest.raises(Closed) as caught:
            await raft.call(Counter.add)
        assert caught.value.committed is False

        snapshot.resume.set()
        await asyncio.gather(closing, second)
        await raft.wait()
    assert has_snapshot(tmp_path)


async def test_a_close_without_time_ends_the_final_snapshot(tmp_path, caplog):
    async with build(tmp_path) as raft:
        _, closing = await begin_final_snapshot(raft)
        await raft.close(timeout=0)
        await closing
        await raft.wait()
    assert not has_snapshot(tmp_path)
    assert "stopping without" not in caplog.text


async def test_a_fault_during_the_final_snapshot_reaches_wait(tmp_path):
    async with build(tmp_path) as raft:
        snapshot, closing = await begin_final_snapshot(raft)
        raft._lifecycle.host._store_failed(OSError("the disk is gone"))
        snapshot.resume.set()
        await closing
        with pytest.raises(MachineFailed, match="the disk is gone"):
            await raft.wait()


async def test_a_node_closes_although_its_final_snapshot_raises(tmp_path, monkeypatch, caplog):
    async def no_memory(*_):
        raise MemoryError

    monkeypatch.setattr("raftify_ffi._node.final_snapshot._attempt", no_memory)
    async with build(tmp_path) as raft:
        await raft.call(Counter.add)
    await raft.wait()
    assert "stopping without a final snapshot: MemoryError" in caplog.text
