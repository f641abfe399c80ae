"""Nodes with `changed_code="refuse"` that have entries, but no `code.json`.

A new node can store entries before it has written that file, so a kill can leave such a directory.
"""

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, RaftError
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.replicated.releases import Load
from support.replicated.releases import load as load

PROGRAM = """
class Till(Replicated):
    total: int = 0

    @command
    def sell(self, cents: int) -> int:
        self.total += cents
        return self.total
"""
FEE = {"+= cents": "+= cents + 1"}


class Members:
    """Builds the nodes of a cluster that node 1 has bootstrapped. They stop without a snapshot, as if killed."""

    def __init__(self, directory: Path, count: int) -> None:
        self._directory = directory
        self.addrs = dict(enumerate(free_addrs(count), 1))

    def build(self, node_id: int, till: Any, snapshot_timeout: float = 0) -> Raft[Any]:
        settings = {"changed_code": "refuse", "shutdown_snapshot_timeout": snapshot_timeout}
        config = quick_config(self._directory, raft_config=QUICK_ELECTIONS, **settings)
        return Raft.build(node_id, self.addrs[node_id], till, config, peers={1: self.addrs[1]})

    async def start(self, stack: AsyncExitStack, module: Any) -> dict[int, Raft[Any]]:
        return {one: await stack.enter_async_context(self.build(one, module.Till())) for one in self.addrs}

    async def create(self, stack: AsyncExitStack, module: Any) -> dict[int, Raft[Any]]:
        """Returns the running nodes, which have all applied a sale of 10 cents."""
        nodes = await self.start(stack, module)
        await nodes[1].wait_for(ready=True)
        for node_id in self.addrs.keys() - {1}:
            await nodes[1].members.add(node_id, self.addrs[node_id])

        await nodes[1].call(module.Till.sell, 10)
        for node in nodes.values():
            await node.read()
        return nodes

    def record(self, node_id: int) -> Path:
        return self._directory / f"node-{node_id}" / "code.json"

    def keep_only_log(self, node_id: int) -> None:
        """Deletes the files that a new node has not written yet."""
        self.record(node_id).unlink()
        self.record(node_id).with_name("state-hashes").unlink(missing_ok=True)


@pytest.mark.parametrize(("node_id", "is_damaged"), [(3, False), pytest.param(1, True, marks=pytest.mark.deep)])
async def test_a_wrong_release_applies_nothing_and_the_right_one_starts_afterwards(
    load: Load, tmp_path: Path, node_id: int, is_damaged: bool
) -> None:
    right = load(PROGRAM)
    members = Members(tmp_path, 3)
    async with AsyncExitStack() as stack:
        nodes = await members.create(stack, right)
        await nodes[node_id].close()
        members.keep_only_log(node_id)
        if is_damaged:
            members.record(node_id).write_text("{")

        wrong = load(PROGRAM, FEE).Till()
        with pytest.raises(RaftError, match="differs from the one on node"):
            async with members.build(node_id, wrong) as raft:
                await raft.wait()

        async with members.build(node_id, right.Till()) as raft:
            assert await raft.call(right.Till.sell, 10) == 20
            assert raft.status.error is None
        assert wrong.total in (0, 10), "it may restore a snapshot, but must not apply the sale"


async def test_a_release_that_stops_before_it_reaches_its_cluster_is_not_recorded(
    load: Load, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    right = load(PROGRAM)
    members = Members(tmp_path, 2)
    async with AsyncExitStack() as stack:
        nodes = await members.create(stack, right)
        await nodes[2].snapshot()
        await nodes[2].call(right.Till.sell, 10)
    members.keep_only_log(2)

    async with members.build(2, load(PROGRAM, FEE).Till(), snapshot_timeout=20) as raft:
        assert raft.store.total == 10
    assert "shutdown_snapshot_timeout" not in caplog.text, "closing must not wait for a replay that cannot begin"

    async with AsyncExitStack() as stack:
        nodes = await members.start(stack, right)
        assert await nodes[2].call(right.Till.sell, 10) == 30


@pytest.mark.parametrize("count", [1, pytest.param(3, marks=pytest.mark.deep)])
async def test_a_cluster_that_has_lost_all_its_records_starts_and_writes_them_again(
    load: Load, tmp_path: Path, count: int
) -> None:
    right = load(PROGRAM)
    members = Members(tmp_path, count)
    async with AsyncExitStack() as stack:
        await members.create(stack, right)
    for node_id in members.addrs:
        members.record(node_id).unlink()

    refactored = load(PROGRAM, {"+= cents": "= cents + self.total"})
    async with AsyncExitStack() as stack:
        nodes = await members.start(stack, refactored)
        assert await nodes[1].call(refactored.Till.sell, 10) == 20
        for node in nodes.values():
            assert await node.read(lambda till: till.total) == 20
            assert node.status.error is None

    with pytest.raises(RaftError, match="differs from the one that this node ran before"):
        await members.build(count, load(PROGRAM, FEE).Till()).run()
