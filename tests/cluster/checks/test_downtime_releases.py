"""An unmarked edit needs all nodes to stop, because nodes compare their release with the cluster's at every start."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft, RaftError, WrongDirectory
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.replicated.releases import Load
from support.replicated.releases import load as load

PROGRAM = """
class Till(Replicated):
    total: int = 0
    @command
    def sell(self) -> None:
        self.total += 1
"""


class Tills:
    def __init__(self, load: Load, directory: Path) -> None:
        self.old = load(PROGRAM)
        self.new = load(PROGRAM, {"+= 1": "+= 100"})
        self.nodes: dict[int, Raft[Any]] = {}
        self._directory = directory
        self._addrs = dict(enumerate(free_addrs(3), 1))

    async def start(self, module: Any, *node_ids: int, **settings: Any) -> None:
        config = quick_config(self._directory, raft_config=QUICK_ELECTIONS, **settings)
        for node_id in node_ids:
            self.nodes[node_id] = Raft.build(node_id, self._addrs[node_id], module.Till(), config, peers=self._addrs)
            await self.nodes[node_id].__aenter__()

    async def stop(self, *node_ids: int) -> None:
        for node_id in node_ids:
            with suppress(RaftError):
                await self.nodes.pop(node_id).close()

    async def sell(self, expected: int) -> None:
        raft = self.nodes[max(self.nodes)]
        await raft.within(TIMEOUT).call(type(raft.store).sell)
        await until(self.totals, lambda totals: set(totals.values()) == {expected})

    async def totals(self) -> dict[int, int]:
        """Raises the error of a node that has stopped."""
        for raft in self.nodes.values():
            if raft.is_finished():
                await raft.wait()
        return {node_id: raft.store.total for node_id, raft in self.nodes.items()}

    async def expect_refusal(self, module: Any, node_id: int, text: str = "differs from the one on node") -> str:
        with pytest.raises(RaftError, match=text) as caught:
            await self.start(module, node_id)
            await self.nodes[node_id].wait(timeout=TIMEOUT)
        assert self.nodes[node_id].store.total % 100 == 1  # it may have installed the leader's snapshot
        await self.stop(node_id)
        return str(caught.value)

    async def downtime_code(self) -> str:
        """Gets the hash from a cluster of one that has crashed."""
        config = quick_config(self._directory / "single", raft_config=QUICK_ELECTIONS, shutdown_snapshot_timeout=0)
        (addr,) = free_addrs(1)
        async with Raft.build(1, addr, self.old.Till(), config) as raft:
            await raft.call(self.old.Till.sell)
        with pytest.raises(WrongDirectory) as caught:
            await Raft.build(1, addr, self.new.Till(), config).run()
        return re.findall(r"downtime-\w+", str(caught.value))[0]


@asynccontextmanager
async def after_one_sale(load: Load, tmp_path: Path) -> AsyncIterator[Tills]:
    tills = Tills(load, tmp_path)
    try:
        await tills.start(tills.old, 1, 2, 3)
        await tills.sell(1)
        yield tills
    finally:
        await asyncio.gather(*map(tills.stop, list(tills.nodes)))


@pytest.mark.parametrize("has_hash", [False, True])
async def test_one_node_cannot_be_rolled_back_after_downtime_but_all_can(
    load: Load, tmp_path: Path, has_hash: bool
) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1, 2, 3)
        code = await tills.downtime_code() if has_hash else None
        await tills.start(tills.new, 1, 2, accept_code=code)
        await tills.sell(101)

        await tills.start(tills.new, 3, accept_code=code)
        await tills.sell(201)
        await tills.stop(1)
        for total in (301, 401):
            await tills.sell(total)
            await tills.expect_refusal(tills.old, 1)
        await tills.start(tills.new, 1)
        await tills.sell(501)

        await tills.stop(1, 2, 3)
        await tills.start(tills.old, 1, 2, 3)
        await tills.sell(502)


@pytest.mark.parametrize("has_hash", [False, True])
async def test_a_node_that_missed_the_deployment_waits_and_then_gives_way(
    load: Load, tmp_path: Path, has_hash: bool
) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1, 2, 3)
        code = await tills.downtime_code() if has_hash else None
        await tills.start(tills.old, 3)
        await tills.start(tills.new, 1, accept_code=code)
        await until(lambda: all("applies no new entries" in (one.status.error or "") for one in tills.nodes.values()))

        await tills.start(tills.new, 2, accept_code=code)
        with pytest.raises(RaftError, match="differs from the one on node"):
            await tills.nodes[3].wait(timeout=TIMEOUT)
        await tills.stop(3)
        await tills.sell(101)
        await until(lambda: not any(one.status.error for one in tills.nodes.values()))


async def test_an_unmarked_edit_does_not_roll_but_its_rollback_and_its_hash_do(load: Load, tmp_path: Path) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1)
        await tills.sell(2)
        refactored = load(PROGRAM, {"+= 1": "= 1 + self.total"})
        with pytest.raises(RaftError, match=r"stop all nodes gracefully.*write `@command\(changed=2\)`") as caught:
            await tills.start(refactored, 1)
            await tills.nodes[1].wait(timeout=TIMEOUT)
        await tills.stop(1)

        await tills.start(tills.old, 1)
        await tills.sell(3)

        (code,) = re.findall(r'accept_code="(\w+)"', str(caught.value))
        for node_id in (1, 2, 3):
            await tills.stop(node_id)
            await tills.start(refactored, node_id, accept_code=code)
            await tills.sell(3 + node_id)


async def test_a_node_that_was_refused_takes_part_once_all_nodes_have_stopped(load: Load, tmp_path: Path) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1)
        await tills.sell(2)
        await tills.expect_refusal(tills.new, 1)
        await tills.sell(3)

        await tills.stop(2, 3)
        await tills.start(tills.new, 2, 3, 1)
        await tills.sell(103)


@pytest.mark.parametrize("partner", [2, 3], ids=["with the node that applied them", "without it"])
async def test_commands_that_a_waiting_node_has_stored_are_not_applied_by_the_new_release(
    load: Load, tmp_path: Path, partner: int
) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1, 3)
        await tills.start(tills.new, 1)
        await tills.nodes[2].within(TIMEOUT).call(tills.old.Till.sell)
        await until(lambda: "applies no new entries" in (tills.nodes[1].status.error or ""))
        await tills.stop(2)

        # Node 1 either gets node 2's snapshot, or has every entry and must not apply them.
        await tills.start(tills.new, partner)
        waiting = tills.nodes[1]
        await until(lambda: waiting.is_finished() or waiting.store.total != 1)
        assert waiting.store.total in (1, 2)
        if waiting.is_finished():
            with pytest.raises(RaftError, match="start that release on all nodes"):
                await waiting.wait()
        await tills.stop(1, partner)

        await tills.start(tills.old, 1, 2, 3)
        await tills.sell(3)


async def test_a_node_applies_the_commands_that_it_has_stored_once_their_release_is_back(
    load: Load, tmp_path: Path
) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.stop(1, 3)
        await tills.start(tills.new, 1)
        await tills.nodes[2].within(TIMEOUT).call(tills.old.Till.sell)
        await until(lambda: "applies no new entries" in (tills.nodes[1].status.error or ""))
        await tills.stop(1, 2)

        await tills.start(tills.new, 2, 3)
        await until(lambda: all(one.store.total == 2 for one in tills.nodes.values()))
        await tills.nodes[2].verify(timeout=TIMEOUT)
        await tills.stop(2, 3)

        await tills.start(tills.old, 1, 2, 3)
        await tills.sell(3)


async def test_a_node_replays_its_own_log_without_any_peer(load: Load, tmp_path: Path) -> None:
    async with after_one_sale(load, tmp_path) as tills:
        await tills.sell(2)  # so the commit of the first sale is on disk
        for raft in tills.nodes.values():
            await raft.close(timeout=0)
        await tills.stop(1, 2, 3)

        await tills.start(tills.old, 1)
        assert await until(lambda: tills.nodes[1].store.total) in (1, 2)
        assert tills.nodes[1].status.snapshot_index <= 1


async def test_a_command_that_cannot_be_inspected_is_named(load: Load, tmp_path: Path) -> None:
    plan = "class Plan(Enum):\n    FREE = {'seats': 1}\n    def is_free(self): return self is type(self).FREE"
    module = load(PROGRAM + plan, {"+= 1": "+= Plan['FREE'].is_free()"})
    config = quick_config(tmp_path, raft_config=QUICK_ELECTIONS, changed_code="refuse")
    async with Raft.build(1, free_addrs(1)[0], module.Till(), config) as raft:
        assert "cannot inspect Till.sell" in await until(lambda: raft.status.code_notice)
        assert raft.status.error is None
