"""Reads are fresh, work on any node, and never see an `apply` half done."""

from pathlib import Path

from support.harness import nodes_in_one_loop, one_node
from support.state_machines.stores import AsyncKeyValue


async def test_a_read_sees_what_was_acknowledged_anywhere_before(tmp_path: Path) -> None:
    async with nodes_in_one_loop(tmp_path, 3, AsyncKeyValue) as rafts:
        for number in range(60):
            await rafts[number % 3].propose(f"n={number}".encode())
            assert await rafts[(number + 1) % 3].read(lambda s: s.data["n"]) == str(number)


async def test_a_read_goes_at_once_after_a_snapshot_that_was_suspended(tmp_path: Path) -> None:
    async with one_node(tmp_path, AsyncKeyValue()) as raft:
        await raft.propose(b"a=1")
        await raft.snapshot()
        assert await raft.read(lambda store: store.data["a"], timeout=10) == "1"
    async with one_node(tmp_path, AsyncKeyValue()) as raft:
        assert await raft.read(lambda store: store.data["a"], timeout=10) == "1"
