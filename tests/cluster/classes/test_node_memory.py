"""A restore frees the state that it replaces."""

import gc
import os
import tracemalloc
from collections.abc import Iterator

import pytest

from raftify_ffi import Replicated, Table, command
from support.replicated.replica import Replica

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
