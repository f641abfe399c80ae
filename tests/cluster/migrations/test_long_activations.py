"""What happens to a node in the middle of an activation (S49, activations)."""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Closed, Raft, RaftError, RaftTimeout, Replicated, command, on_activation, query
from raftify_ffi._migrations import slices
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


class OldShelf(Replicated, name="Shelf"):
    level: int = 0


class Shelf(OldShelf):
    @on_activation(2)
    def rise(self) -> None:
        self.level += 1


class Old(Replicated, name="Shop"):
    shelves: dict[int, OldShelf]

    def __init__(self) -> None:
        self.shelves = {number: OldShelf() for number in range(3)}

    @query
    def levels(self) -> list[int]:
        return [shelf.level for shelf in self.shelves.values()]

    @command
    def total(self) -> int:
        return sum(self.levels())


class New(Old, name="Shop", version=2):
    shelves: dict[int, Shelf]  # type: ignore[assignment]

    def __init__(self) -> None:
        self.shelves = {}


class HeldNode:
    """A node whose activation waits between two slices, once it has changed one of three parts."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        (self._addr,) = free_addrs(1)
        self._config = quick_config(directory)
        self._store = New()
        self._is_halfway = asyncio.Event()
        self.may_continue = asyncio.Event()
        monkeypatch.setattr(slices, "SLICE_S", 0)
        monkeypatch.setattr(slices.Slices, "rest", self._rest)

    async def _rest(self) -> None:
        if self._store.levels() == [1, 0, 0]:
            self._is_halfway.set()
            await self.may_continue.wait()

    def build(self, store: Old | None = None) -> Raft[Any]:
        return Raft.build(1, self._addr, store or self._store, self._config)

    async def begin_activation(self, raft: Raft[Any]) -> asyncio.Task[None]:
        activation = asyncio.create_task(raft.set_version(2, timeout=TIMEOUT))
        await self._is_halfway.wait()
        return activation


async def held_node(directory: Path, monkeypatch: pytest.MonkeyPatch) -> HeldNode:
    node = HeldNode(directory, monkeypatch)
    async with node.build(Old()) as raft:
        await raft.call(Old.total)
    return node


async def test_calls_reads_and_snapshots_wait_for_the_whole_activation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await held_node(tmp_path, monkeypatch)
    async with node.build() as raft:
        activation = await node.begin_activation(raft)
        waiting = asyncio.gather(raft.call(New.total), raft.call(New.levels), raft.read(lambda store: store.levels()))
        snapshot = asyncio.ensure_future(raft.snapshot())
        with pytest.raises(RaftTimeout):
            await raft.within(0.05).call(New.levels)

        node.may_continue.set()
        assert list(await waiting) == [3, [1, 1, 1], [1, 1, 1]]
        await asyncio.gather(activation, snapshot)

    async with node.build(New()) as raft:
        assert await raft.call(New.levels) == [1, 1, 1]


async def test_a_stale_read_answers_during_an_activation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await held_node(tmp_path, monkeypatch)
    async with node.build() as raft:
        activation = await node.begin_activation(raft)
        assert raft.stale_read(lambda store: len(store.levels())) == 3

        node.may_continue.set()
        await activation
        assert raft.stale_read(lambda store: store.levels()) == [1, 1, 1]


async def test_a_stop_shows_and_stores_no_half_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = await held_node(tmp_path, monkeypatch)
    async with node.build() as raft:
        activation = await node.begin_activation(raft)
        waiting = asyncio.gather(activation, raft.call(New.levels), return_exceptions=True)
        with suppress(RaftTimeout):
            await raft.close(timeout=0.1)
        assert all(isinstance(outcome, RaftError) for outcome in await waiting)
        with pytest.raises(Closed, match="in the middle of an activation"):
            raft.stale_read(lambda store: store.levels())

    node.may_continue.set()
    async with node.build(New()) as raft:
        assert await raft.call(New.levels) == [1, 1, 1]
