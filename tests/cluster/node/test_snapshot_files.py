"""A damaged or missing snapshot file at start. An older one stands in if the log continues from it;
otherwise the node reports the error."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Config, CorruptData, PresentState, Raft, SnapshotDamaged, SnapshotInfo, SnapshotTaken
from support.harness import free_addrs, one_node, quick_config
from support.state_machines.stores import KeyValue


def spoil(path: Path, how: str) -> None:
    if how == "missing":
        path.unlink()
        return
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


async def two_snapshots(addr: str, config: Config) -> tuple[SnapshotInfo, SnapshotInfo]:
    """Makes a node with entries before, between and after two snapshots."""
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        await raft.propose_many([b"a=1", b"b=1"])
        older = await raft.snapshot()
        await raft.propose_many([b"c=1", b"a=2"])
        newest = await raft.snapshot()
        await raft.propose(b"d=1")
        await raft.close(timeout=0)  # without a final snapshot
    return older, newest


@pytest.mark.parametrize("how", ["damaged", "missing"])
async def test_an_older_snapshot_stands_in_where_the_log_goes_on_from_it(
    tmp_path: Path, how: str, caplog: pytest.LogCaptureFixture
) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    older, damaged = await two_snapshots(addr, config)
    named = Path(damaged.path)
    spoil(named, how)
    caplog.set_level(logging.WARNING, "raftify")
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        assert await raft.read(lambda s: s.data) == {"a": "2", "b": "1", "c": "1", "d": "1"}
        assert any(str(named) in record.message and "instead" in record.message for record in caplog.records)
        # A program gets this event however late it begins to listen, because nothing else reports
        # the damage.
        for _ in range(2):
            events = raft.events()
            assert isinstance(await anext(events), PresentState)
            told = await anext(events)
            assert isinstance(told, SnapshotDamaged)
            assert (told.index, told.stands_in) == (damaged.index, older.index)
            assert str(named) in told.reason
        assert named.exists() == (how == "damaged")
        # The next snapshot is undamaged, and the node needs neither of the old ones from then on.
        await raft.propose(b"e=1")
        newest = await raft.snapshot()
        await raft.close(timeout=0)
    caplog.clear()
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        assert await raft.read(lambda s: len(s.data)) == 5
        assert raft.status.snapshot_index == newest.index
        events = raft.events()
        assert isinstance(await anext(events), PresentState)
        await raft.propose(b"f=1")
        await raft.snapshot()
        async for event in events:
            assert not isinstance(event, SnapshotDamaged)
            if isinstance(event, SnapshotTaken):
                break
    assert not caplog.records


@pytest.mark.parametrize("how", ["damaged", "missing"])
async def test_without_one_that_the_log_goes_on_from_the_node_does_not_start(tmp_path: Path, how: str) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, trailing_entries=1)
    named = Path((await two_snapshots(addr, config))[1].path)
    assert list(named.parent.iterdir()) == [named], "one that could never be of use is not kept"
    spoil(named, how)
    with pytest.raises(CorruptData, match=r"cannot continue from an older one") as caught:
        await Raft.build(1, addr, KeyValue(), config).run()
    assert caught.value.path == str(named)
    assert named.exists() == (how == "damaged")


@pytest.mark.parametrize("kind", ["plain", "async"])
async def test_others_have_their_turn_while_a_store_yields_its_snapshot_in_small_pieces(
    tmp_path: Path, kind: str
) -> None:
    turns = [0, 0]

    class Slow(KeyValue):
        def snapshot(self) -> Any:
            def pieces() -> Iterator[bytes]:
                for _ in range(20):
                    turns[0] += 1
                    time.sleep(0.02)
                    yield b""
                yield b"{}"

            async def awaits_nothing() -> AsyncIterator[bytes]:
                for piece in pieces():
                    yield piece

            return pieces() if kind == "plain" else awaits_nothing()

    async def count() -> None:
        while True:
            turns[1] += 0 < turns[0] < 20
            await asyncio.sleep(0)

    async with one_node(tmp_path, Slow()) as raft:
        await raft.propose(b"a=1")
        turns[0] = 0
        counting = asyncio.create_task(count())
        await raft.snapshot()
        counting.cancel()
        await asyncio.wait([counting])
    assert turns[1] >= 10
