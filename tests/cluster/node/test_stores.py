"""The store's side: what `apply` may return and raise, snapshots, restore, and what the methods may
not do."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    MachineFailed,
    Raft,
    Role,
    WrongDirectory,
)
from support.harness import free_addrs, quick_config
from support.node.durable_store import Durable
from support.state_machines.stores import KeyValue


class Chunked(KeyValue):
    """A store whose snapshot is an iterator over a copy. It is read while commands are applied, and
    restored in chunks."""

    asynchronous = False

    def __init__(self) -> None:
        super().__init__()
        self.may_read = asyncio.Event()
        self.chunks = 0

    def snapshot(self) -> Any:
        copy = dict(self.data)

        def plain() -> Iterator[bytes]:
            for key, value in copy.items():
                yield json.dumps([key, value]).encode() + b"\n"

        async def slow() -> AsyncIterator[bytes]:
            await self.may_read.wait()
            for line in plain():
                yield line

        return slow() if self.asynchronous else plain()

    async def restore_chunks(self, chunks: Any) -> None:
        data = b""
        for chunk in chunks:
            self.chunks += 1
            data += chunk
        self.data = dict(json.loads(line) for line in data.splitlines())


@pytest.mark.parametrize("asynchronous", [False, True])
async def test_a_snapshot_may_be_an_iterator_read_while_commands_are_applied(
    tmp_path: Path, asynchronous: bool
) -> None:
    store = Chunked()
    store.asynchronous = asynchronous
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, store, quick_config(tmp_path)) as raft:
        await raft.propose_many([f"k{i}={'v' * 1000}".encode() for i in range(3000)])
        taking = asyncio.create_task(raft.snapshot())
        if asynchronous:
            await raft.propose(b"later=1")
            assert not taking.done()
            store.may_read.set()
        info = await taking
        assert info.size > 3_000_000
        await raft.propose(b"last=1")
    again = Chunked()
    async with Raft.build(1, addr, again, quick_config(tmp_path)) as raft:
        assert again.chunks > 1
        assert await raft.read(lambda s: len(s.data)) == 3001 + asynchronous


@pytest.mark.parametrize("plain", [True, False])
async def test_a_restore_that_fails_at_start_raises_from_run(tmp_path: Path, plain: bool) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()

    class Broken(KeyValue):
        def restore(self, snapshot: bytes) -> Any:
            if plain:
                raise ValueError("cannot read it")
            return self.later()

        async def later(self) -> None:
            await asyncio.sleep(0)
            raise ValueError("cannot read it")

    raft2 = Raft.build(1, addr, Broken(), quick_config(tmp_path))
    with pytest.raises(MachineFailed) as caught:
        await raft2.run()
    assert isinstance(caught.value.__cause__, ValueError)
    await raft2.close()
    # The directory is undamaged.
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        assert await raft.read(lambda s: s.data) == {"a": "1"}


async def test_a_store_that_closes_its_node_while_it_is_restored_is_told_so_by_run(tmp_path: Path) -> None:
    async with Raft.build(1, free_addrs(1)[0], KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()
    assert (raft.status.role, raft.status.error) == (Role.STOPPED, None)

    class Closing(KeyValue):
        async def restore(self, snapshot: bytes) -> None:  # type: ignore[override]
            super().restore(snapshot)
            await again.close()

    store = Closing()
    again = Raft.build(1, raft.addr, store, quick_config(tmp_path))
    with pytest.raises(Closed, match="was closed while it was starting"):
        await again.run()
    await again.close()
    assert store.data == {"a": "1"}


async def test_a_durable_store_gets_only_what_it_has_not(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose_many([b"a=1", b"b=1"])
        index = raft.status.applied_index
        await raft.propose_many([b"c=1", b"d=1"])
    store = Durable(index)
    async with Raft.build(1, addr, store, quick_config(tmp_path)) as second:
        assert await second.read(lambda s: set(s.data)) == {"c", "d"}


async def test_a_durable_store_is_restored_only_when_the_log_begins_after_its_index(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    config = quick_config(tmp_path, trailing_entries=1, shutdown_snapshot_timeout=0)
    async with Raft.build(1, addr, KeyValue(), config) as raft:
        await raft.propose_many([b"a=1", b"b=1"])
        behind = raft.status.applied_index
        await raft.propose_many([b"c=1", b"d=1"])
        # The log now begins with the entry of d.
        newest = await raft.snapshot()
        await raft.propose(b"e=1")
    assert newest.index == behind + 2
    for at, heard in ((newest.index, {"e"}), (newest.index - 1, {"d", "e"}), (behind, set("abcde")), (0, set("abcde"))):
        async with Raft.build(1, addr, Durable(at), config) as raft:
            assert await raft.read(lambda s: set(s.data)) == heard, at


async def test_a_durable_store_ahead_of_the_log_is_refused_with_both_indexes(tmp_path: Path) -> None:
    addr = free_addrs(1)[0]
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        await raft.propose(b"a=1")
    raft = Raft.build(1, addr, Durable(1000), quick_config(tmp_path))
    with pytest.raises(WrongDirectory, match=r"index 1000.* index \d+") as caught:
        await raft.run()
    assert caught.value.path == str(tmp_path / "node-1")
    # The directory is undamaged.
    async with Raft.build(1, addr, KeyValue(), quick_config(tmp_path)) as raft:
        assert await raft.read(lambda s: s.data) == {"a": "1"}
