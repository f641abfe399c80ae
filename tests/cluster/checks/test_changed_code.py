"""A changed command body does not rewrite history, or the node reports it."""

import asyncio
from pathlib import Path
from typing import Annotated

import pytest

from raftify_ffi import Closed, Raft, Replicated, Since, command, query
from support.harness import LoopCluster, free_addrs, quick_config
from support.polling import TIMEOUT, until
from support.running.cli_runner import raftify_cli


class Bank(Replicated):
    balance: int

    def __init__(self) -> None:
        self.balance = 100

    @command
    def withdraw(self, amount: int) -> int:
        self.balance -= amount
        return self.balance

    @query
    def left(self) -> int:
        return self.balance


class WithFee(Bank, name="Bank"):
    @command
    def withdraw(self, amount: int) -> int:
        self.balance -= amount + 1
        return self.balance


class Declared(Bank, name="Bank", version=2):
    calls: Annotated[int, Since(2)] = 0

    @command(changed=2)
    def withdraw(self, amount: int) -> int:
        self.balance -= amount + (self.raft.version >= 2)
        return self.balance


@pytest.mark.parametrize("quota", [None, 1500], ids=["no quota", "with the prepare step"])
async def test_a_graceful_stop_under_load_leaves_nothing_to_replay(tmp_path: Path, quota: int | None) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, state_quota=quota)

    async def load() -> None:
        with pytest.raises(Closed):
            while True:
                await raft.call(Bank.withdraw, 10)

    async with Raft.build(1, addr, Bank(), config) as raft:
        callers = asyncio.gather(*(load() for _ in range(5)))
        await until(lambda: raft.store.balance < 0)
    await callers
    balance = raft.store.balance
    async with Raft.build(1, addr, WithFee(), config) as again:
        # Only commands that were logged and never applied can follow.
        assert balance - await again.call(Bank.left) in range(0, 56, 11)
        assert again.status.error is None


async def test_a_replay_after_a_crash_is_reported_until_the_previous_code_has_run(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, changed_code="report")
    async with Raft.build(1, addr, Bank(), config) as raft:
        await raft.call(Bank.withdraw, 10)
        await raft.close(timeout=0)
    for _ in range(2):
        async with Raft.build(1, addr, WithFee(), config) as raft:
            assert await raft.call(Bank.left) == 89
            await until(lambda: "the code of Bank.withdraw has changed" in str(raft.status.error))
    assert [record.levelname for record in caplog.records if "has changed" in record.getMessage()] == ["ERROR"] * 2
    for cls in (Bank, WithFee):
        async with Raft.build(1, addr, cls(), config) as raft:
            assert (await raft.call(Bank.left), raft.status.error) == (90, None)


async def test_members_that_run_different_code_are_unhealthy_and_a_lagging_one_replays_nothing(tmp_path: Path) -> None:
    program = [Bank]
    async with LoopCluster(lambda: program[0](), tmp_path, changed_code="report") as cluster:
        await cluster.call(Bank.withdraw, 10)
        await cluster.settle()
        await cluster[3].stop()
        await cluster.call(Bank.withdraw, 10)
        await cluster[2].raft.within(TIMEOUT).call(Bank.left)
        await cluster[2].stop()
        program[0] = WithFee
        await cluster[2].start()
        await until(lambda: cluster[1].status.error and cluster[2].status.error)
        assert "Bank.withdraw differs from that on node 2" in str(cluster[1].status.error)
        shown = await asyncio.to_thread(raftify_cli, tmp_path, "status", cluster.addrs[1])
        assert "Bank.withdraw differs" in shown.stdout
        await cluster[1].stop()
        await asyncio.gather(cluster[1].start(), cluster[3].start())
        assert [await node.raft.within(TIMEOUT).call(Bank.left) for node in cluster.nodes] == [80] * 3
        await until(lambda: not any(node.status.error for node in cluster.nodes))


async def test_a_declared_change_is_only_a_notice(tmp_path: Path) -> None:
    addr, config = free_addrs(1)[0], quick_config(tmp_path, shutdown_snapshot_timeout=0)
    async with Raft.build(1, addr, Bank(), config) as raft:
        await raft.call(Bank.withdraw, 10)
    async with Raft.build(1, addr, Declared(), config) as raft:
        assert await raft.call(Bank.withdraw, 10) == 80
        await until(lambda: raft.status.code_notice)
        assert raft.status.error is None
        await raft.set_version(2)
        assert await raft.call(Bank.withdraw, 10) == 69
