"""Starts that are given up, ends in the middle of other work, and event loops that are closed under
their nodes. No caller waits for ever, nothing is freed while it is used, and what has ended can be
begun again."""

import asyncio
import logging
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    MachineFailed,
    Raft,
    RaftTimeout,
)
from raftify_ffi._bridge import bridge as _bridge
from raftify_ffi._bridge import registry
from raftify_ffi._bridge.open_node import Opening
from raftify_ffi._ffi.runtime import NativeRuntime
from support.harness import nodes_in_one_loop, one_node, quick_config
from support.node.shutdown import SOON, elsewhere, node
from support.node.shutdown import orphan as orphan
from support.node.shutdown import threads_end_with_their_test as threads_end_with_their_test
from support.polling import until
from support.state_machines.stores import KeyValue, Scripted

# ---- loops that are closed under those who use them ------------------------------------------------------------------------------------


@pytest.mark.loop_complains("Task was destroyed")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_node_whose_loop_is_closed_can_be_closed_and_begun_again(orphan: Raft[Any], tmp_path: Path) -> None:
    async def body() -> None:
        await orphan.close()
        await orphan.wait(timeout=SOON)
        async with one_node(tmp_path, KeyValue()) as raft:
            await raft.propose(b"a=1")

    elsewhere(body)


# ---- starts beside ends --------------------------------------------------------------------------------------------------------------------


async def test_a_node_may_start_while_the_last_one_of_the_loop_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    last, coming = node(tmp_path / "last"), node(tmp_path / "coming")
    leave = _bridge.Bridge.unregister
    starts: list[asyncio.Task[None]] = []

    async def while_one_starts(self: _bridge.Bridge, user: Any, left: Callable[[], None]) -> None:
        if not starts:
            starts.append(asyncio.ensure_future(coming.run()))
            # The start has asked for the bridge, and has not gone on.
            await asyncio.sleep(0)
        await leave(self, user, left)

    monkeypatch.setattr(_bridge.Bridge, "unregister", while_one_starts)
    await last.run()
    await last.close()
    await starts[0]
    await coming.wait_for(leader=True)
    await coming.close()
    assert asyncio.get_running_loop() not in registry._bridges


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_nothing_is_freed_before_a_start_call_is_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inside, go = threading.Event(), threading.Event()
    opening = Opening._open

    def slow(self: Any) -> Any:
        inside.set()
        assert go.wait(SOON)
        return opening(self)

    monkeypatch.setattr(Opening, "_open", slow)
    free, freed = NativeRuntime.free, threading.Event()

    def checked_free(runtime: NativeRuntime) -> None:
        assert go.is_set()
        freed.set()
        free(runtime)

    monkeypatch.setattr(NativeRuntime, "free", checked_free)

    async def body() -> None:
        task = asyncio.ensure_future(node(tmp_path).run())
        while not inside.is_set():
            await asyncio.sleep(0.001)
        task.cancel()
        asyncio.get_running_loop().call_later(0.2, go.set)

    asyncio.run(body())
    assert freed.wait(SOON)
    monkeypatch.undo()

    async def again() -> None:
        async with one_node(tmp_path, KeyValue()) as raft:
            await raft.propose(b"a=1")

    asyncio.run(again())


@pytest.mark.parametrize("seconds", [0, 0.001, 0.003, 0.01, 0.03])
async def test_after_a_start_that_was_given_up_the_directory_is_free(tmp_path: Path, seconds: float) -> None:
    for way in ("timeout", "cancel"):
        raft = node(tmp_path)
        if way == "timeout":
            try:
                await raft.run(timeout=seconds)
            except RaftTimeout:
                pass
        else:
            task = asyncio.ensure_future(raft.run())
            await asyncio.sleep(seconds)
            task.cancel()
            try:
                await task
            except asyncio.CancelledError:
                pass
        if raft._running is not None:
            await raft.close()  # it was quicker
        async with one_node(tmp_path, KeyValue()):
            pass


# ---- ends in the middle of something -------------------------------------------------------------------------------------------------------


@pytest.mark.loop_complains("failed to handle a record")
async def test_whatever_keeps_the_store_from_being_served_ends_the_node(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Here the filter of a log record fails. It belongs neither to the store nor the library."""

    class Failing(logging.Filter):
        def filter(self, record: logging.LogRecord) -> bool:
            raise RuntimeError("of the filter")

    caplog.set_level(logging.INFO, "raftify")
    logger, failing = logging.getLogger("raftify.raft"), Failing()
    raft = node(tmp_path, Scripted())
    await raft.run()
    await raft.wait_for(leader=True)
    logger.addFilter(failing)
    try:
        with pytest.raises((Closed, MachineFailed)):
            await raft.propose(b"raise:ValueError:x", timeout=SOON)
        with pytest.raises(MachineFailed, match="of the filter"):
            await raft.wait(timeout=SOON)
    finally:
        logger.removeFilter(failing)
    # The entry counts as not applied, so it is applied again now.
    async with one_node(tmp_path, Scripted()) as again:
        assert await again.propose(b"a=1") == b""


async def test_a_peer_that_goes_and_comes_back_is_told_of_once_each_time(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "raftify")

    def told() -> list[str]:
        lines = [record.getMessage() for record in caplog.records if getattr(record, "node_id", 0) == 1]
        return [line for line in lines if line.startswith("node 3 (")]

    async def until_told(times: int) -> None:
        await until(lambda: len(told()) >= times)

    async with nodes_in_one_loop(tmp_path, 3, Scripted) as rafts:
        addr = rafts[2].addr
        await asyncio.wait_for(until_told(1), SOON)
        await rafts[2].close()
        await asyncio.wait_for(until_told(2), SOON)
        async with Raft.build(3, addr, Scripted(), quick_config(tmp_path), None):
            await asyncio.wait_for(until_told(3), SOON)
            said = [
                f"node 3 ({addr}) {what}"
                for what in ("is connected", "is unreachable: connection closed", "has reconnected")
            ]
            assert told() == said
