"""The defaults fit into a node's memory, and a restore frees the state that it replaces."""

from __future__ import annotations

import gc
import os
import tracemalloc
from collections.abc import Iterator

import pytest
from machines import Replica

from raftify_ffi import Config, Replicated, Table, command
from raftify_ffi._model.buffer_sizes import default_buffers
from raftify_ffi._model.native_config import NativeConfig

MIB = 1 << 20


class Files(Replicated):
    in_table: Table[int, bytes]
    in_dict: dict[int, list[bytes]]

    def __init__(self) -> None:
        self.in_table, self.in_dict = Table(), {}

    @command
    def add(self, count: int) -> None:
        for number in range(count):
            self.in_table[number], self.in_dict[number] = os.urandom(1000), [os.urandom(1000)]


@pytest.fixture
def without_collector() -> Iterator[None]:
    """A state of a few large objects rarely triggers the cyclic collector, so nothing may depend on it."""
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("slices", [1, 1000], ids=["during a check", "after a check"])
async def test_a_restore_frees_the_replaced_state_immediately(slices: int) -> None:
    replica = Replica(Files, format=3)
    machine, empty = replica.machine, await replica.snapshot()
    before = tracemalloc.get_traced_memory()[0]
    replica.call(Files.add, 3000)
    await replica.snapshot()
    for _ in range(2):  # the second pass replaces the first
        cursor = b""
        for _ in range(slices):
            if not (cursor := (await machine.digest(cursor)).next):
                break
    machine.size.advance(60, steps=1)
    machine.restore(empty)
    assert tracemalloc.get_traced_memory()[0] - before < MIB


def test_the_buffers_shrink_with_the_memory() -> None:
    assert default_buffers(256 * MIB, 16 * MIB).items() >= {
        ("log_cache_size", 4 * MIB),
        ("max_inflight_bytes", 16 * MIB),
        ("max_pending_bytes", 32 * MIB),
        ("max_uncommitted_size", 32 * MIB),
    }
    assert default_buffers(4096 * MIB, 16 * MIB) == default_buffers(1 << 40, 16 * MIB)


@pytest.mark.parametrize("memory", [MIB, 256 * MIB, 1 << 40])
@pytest.mark.parametrize("max_proposal_size", [1000, 16 * MIB, 1024 * MIB])
def test_the_engine_accepts_the_buffers_for_any_proposal_size(memory: int, max_proposal_size: int) -> None:
    NativeConfig(
        {**Config().settings(), **default_buffers(memory, max_proposal_size)} | {"max_proposal_size": max_proposal_size}
    )
