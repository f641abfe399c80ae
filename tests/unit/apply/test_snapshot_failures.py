"""Snapshots that fail, or that a close overtakes: no code of the store goes on running, and the
process lives."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from raftify_ffi import Raft, SnapshotFailed
from support.harness import quick_config
from support.state_machines.stores import KeyValue


class Streamed(KeyValue):
    """A store whose iterators report that they have ended."""

    def __init__(self, part: object) -> None:
        super().__init__()
        self.part = part
        self.begun = asyncio.Event()
        self.ended = 0

    async def parts(self) -> AsyncIterator[object]:
        try:
            while True:
                self.begun.set()
                await asyncio.sleep(0.01)
                yield self.part
        finally:
            await asyncio.sleep(0.1)
            self.ended += 1

    def snapshot(self) -> object:  # type: ignore[override]
        return self.parts()


class StreamedPlain(Streamed):
    def plain_parts(self) -> Iterator[object]:
        try:
            while True:
                yield self.part
        finally:
            self.ended += 1

    def snapshot(self) -> object:  # type: ignore[override]
        return self.plain_parts()


@pytest.mark.parametrize("kind", [Streamed, StreamedPlain])
async def test_the_iterator_of_a_snapshot_that_fails_has_ended_when_it_is_told(
    tmp_path: Path, kind: type[Streamed]
) -> None:
    store = kind("no bytes")
    async with Raft.build(1, "127.0.0.1:0", store, quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
        before = store.ended
        with pytest.raises(SnapshotFailed, match="not str"):
            await raft.snapshot()
        assert store.ended == before + 1


async def test_close_returns_after_the_iterator_of_a_snapshot_has_ended(tmp_path: Path) -> None:
    store = Streamed(bytes(1000))
    async with Raft.build(1, "127.0.0.1:0", store, quick_config(tmp_path, shutdown_snapshot_timeout=0)) as raft:
        await raft.propose(b"a=1")
        store.begun, store.ended = asyncio.Event(), 0  # the node has given up a snapshot while it started
        taken = asyncio.ensure_future(raft.snapshot())
        await store.begun.wait()
    assert store.ended == 1
    await asyncio.gather(taken, return_exceptions=True)
