"""A `run()` that is cancelled after the node has opened its directory, and the start that follows it."""

import asyncio
import shutil
from typing import Annotated
from unittest import mock

import pytest

from raftify_ffi import Config, InvalidConfig, Raft, Replicated, Since, command
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._node.store_host import StoreHost
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT, until


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


@pytest.fixture
def build(tmp_path):
    """Builds the only node of a cluster. Its stop leaves the log to the next start, unless a setting says otherwise."""
    (addr,) = free_addrs(1)

    def build(store, **settings):
        settings = {"shutdown_snapshot_timeout": 0, "request_timeout": TIMEOUT} | settings
        return Raft.build(1, addr, store, Config(log_dir=str(tmp_path), **settings), {1: addr})

    return build


async def cancel_start(raft):
    """Cancels `run()` between the moment at which the node listens and its return."""
    on_listening = StoreHost.on_listening
    with mock.patch.object(StoreHost, "on_listening", lambda host: (on_listening(host), starting.cancel())):
        starting = asyncio.ensure_future(raft.run())
        with pytest.raises(asyncio.CancelledError):
            await starting


async def test_a_start_that_is_cancelled_once_the_node_listens_ends_with_a_final_snapshot(build):
    async with build(Counter()) as raft:
        await raft.call(Counter.add)
        index = raft.status.applied_index

    await cancel_start(build(Counter(), shutdown_snapshot_timeout=TIMEOUT))

    async with build(Counter()) as raft:
        assert raft.status.snapshot_index >= index


async def test_a_cancelled_start_waits_for_its_final_snapshot_to_free_the_directory(build):
    snapshot = DeterministicMachine.snapshot

    async def slow_snapshot(machine):
        await asyncio.sleep(1.5)
        return await snapshot(machine)

    async with build(Counter()) as raft:
        await raft.call(Counter.add)

    with mock.patch.object(DeterministicMachine, "snapshot", slow_snapshot):
        await cancel_start(build(Counter(), shutdown_snapshot_timeout=TIMEOUT, request_timeout=1))

    async with build(Counter()) as raft:
        assert await raft.read(lambda counter: counter.value) == 1


async def test_a_node_whose_start_was_cancelled_can_run_again_without_applying_commands_twice(build):
    async def failing_snapshot(machine):
        raise OSError("no space left")

    class Newer(Replicated, name="Counter", version=2):
        value: int = 0
        extra: Annotated[int, Since(2)] = 0

        @command
        def add(self) -> None:
            self.value += 1

        @command(since=2)
        def add_extra(self) -> None:
            self.extra += 1

    async with build(Counter()) as raft:
        await raft.call(Counter.add)
    async with build(Newer()) as raft:
        await raft.set_version(2)
        await raft.call(Newer.add_extra)

    raft = build(Newer(), shutdown_snapshot_timeout=TIMEOUT)
    with mock.patch.object(DeterministicMachine, "snapshot", failing_snapshot):
        await cancel_start(raft)

    async with raft:
        assert await raft.read(lambda state: (state.value, state.extra)) == (1, 1)


async def test_a_retried_start_draws_the_same_random_numbers(build):
    class Draw(Replicated):
        number: int = 0

        @command
        def draw(self) -> int:
            self.number = self.raft.random.randrange(10**18)
            return self.number

    async def failing_snapshot(machine):
        raise OSError("no space left")

    async with build(Draw()) as raft:
        number = await raft.call(Draw.draw)

    raft = build(Draw(), shutdown_snapshot_timeout=TIMEOUT)
    with mock.patch.object(DeterministicMachine, "snapshot", failing_snapshot):
        await cancel_start(raft)

    async with raft:
        assert await raft.read(lambda state: state.number) == number


async def test_a_start_that_is_retried_on_an_emptied_directory_asks_for_a_new_object(build, tmp_path):
    async with build(Counter(), shutdown_snapshot_timeout=TIMEOUT) as raft:
        await raft.call(Counter.add)

    raft = build(Counter())
    await cancel_start(raft)
    shutil.rmtree(tmp_path / "node-1")

    with pytest.raises(InvalidConfig, match="build a new node with a new object"):
        async with raft:
            await raft.call(Counter.add)


@pytest.mark.parametrize("is_restore_endless", [False, True])
async def test_a_member_that_stops_while_it_restores_takes_a_final_snapshot_or_warns(
    tmp_path, caplog, is_restore_endless
):
    addrs = dict(enumerate(free_addrs(3), 1))
    restore_chunks = DeterministicMachine.restore_chunks
    may_restore = asyncio.Event()

    def build(node_id):
        config = quick_config(tmp_path, shutdown_snapshot_timeout=10 * TIMEOUT)
        return Raft.build(node_id, addrs[node_id], Counter(), config, addrs)

    async def slow_restore(machine, chunks):
        await may_restore.wait()
        await restore_chunks(machine, chunks)

    async with build(1) as raft, build(2):
        async with build(3) as member:
            await member.call(Counter.add)

        member = build(3)
        with mock.patch.object(DeterministicMachine, "restore_chunks", slow_restore):
            starting = asyncio.ensure_future(member.run())
            await raft.call(Counter.add)
            index = raft.status.applied_index
            await until(lambda: member.status.last_index >= index)

            starting.cancel()
            if is_restore_endless:
                await until(lambda: "it is still restoring" in caplog.text)
            await asyncio.sleep(0)
            may_restore.set()
            with pytest.raises(asyncio.CancelledError):
                await starting

        async with build(3) as member:
            assert member.status.snapshot_index >= index or "stopping without a final snapshot" in caplog.text


async def test_a_member_that_stops_while_it_restores_its_whole_log_does_not_warn(tmp_path, caplog):
    addrs = dict(enumerate(free_addrs(2), 1))
    is_restoring = asyncio.Event()

    def build(node_id):
        config = quick_config(tmp_path, shutdown_snapshot_timeout=10 * TIMEOUT)
        return Raft.build(node_id, addrs[node_id], Counter(), config, addrs)

    async def endless_restore(machine, chunks):
        is_restoring.set()
        await asyncio.Future()

    async with build(1) as raft, build(2) as member:
        await member.call(Counter.add)
        await raft.read()

    member = build(2)
    with mock.patch.object(DeterministicMachine, "restore_chunks", endless_restore):
        starting = asyncio.ensure_future(member.run())
        await is_restoring.wait()
        starting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await starting

    has_later_entries = member.status.last_index > member.status.snapshot_index
    assert ("it is still restoring" in caplog.text) == has_later_entries
