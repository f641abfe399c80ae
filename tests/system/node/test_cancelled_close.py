"""A node whose task is cancelled still stops gracefully."""

import asyncio

import anyio
import pytest

from raftify_ffi import Raft
from support.harness import quick_config
from support.state_machines.accounts import Accounts


def build(directory):
    return Raft.build(1, "127.0.0.1:0", Accounts(), quick_config(directory, shutdown_snapshot_timeout=120))


async def inside_block(raft, write_and_cancel):
    async with raft:
        await write_and_cancel()
        await anyio.sleep_forever()


async def at_end_of_block(raft, write_and_cancel):
    async with raft:
        await write_and_cancel()


async def before_finally(raft, write_and_cancel):
    await raft.run()
    try:
        await write_and_cancel()
        await anyio.sleep_forever()
    finally:
        await raft.close()


async def while_serving(raft, write_and_cancel):
    await raft.run()
    await write_and_cancel()
    await raft.serve_forever()


@pytest.mark.parametrize("program", [inside_block, at_end_of_block, before_finally, while_serving])
async def test_an_anyio_scope_ends_after_the_final_snapshot(tmp_path, program):
    raft = build(tmp_path)

    async def write_and_cancel():
        await raft.call(Accounts.deposit, "ann")
        scope.cancel()

    with anyio.CancelScope() as scope:
        await program(raft, write_and_cancel)

    assert scope.cancelled_caught and raft.is_finished()
    assert list(tmp_path.glob("node-1/snapshots/*.snapshot"))


async def abandon_close(directory, iterations):
    raft = build(directory)
    await raft.run()
    await raft.call(Accounts.deposit, "ann")
    closing = asyncio.create_task(raft.close())
    for _ in range(iterations):
        await asyncio.sleep(0)
    closing.cancel()


@pytest.mark.filterwarnings("ignore:node 1 was closed because its event loop ended")
def test_an_event_loop_that_ends_just_before_the_final_snapshot_waits_for_it(tmp_path):
    asyncio.run(abandon_close(tmp_path, iterations=1))
    assert list(tmp_path.glob("node-1/snapshots/*.snapshot"))


@pytest.mark.filterwarnings("ignore:node 1 was closed because its event loop ended")
def test_an_event_loop_that_ends_during_the_final_snapshot_causes_a_warning(tmp_path, caplog):
    asyncio.run(abandon_close(tmp_path, iterations=2))
    assert "the event loop ended before close() had returned" in caplog.text
