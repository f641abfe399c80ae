"""An unchecked replay with another value from the environment can be undone (S29, changed code)."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Raft
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.replicated.releases import Load
from support.replicated.releases import load as load

PROGRAM = """
import functools, os
@dataclass
class Sale:
    fee: int = int(os.environ["SHOP_FEE"])
def checked(function):
    names = dict(function.__globals__, **{f"wrapped_{__name__}": function, __name__: True})
    exec(f"def wrapper(self): return {__name__} and wrapped_{__name__}(self)", names)
    return functools.wraps(function)(names["wrapper"])
class Shop(Replicated):
    total: int = 0
    @command
    #decorator
    def sell(self) -> None:
        self.total += Sale().fee
"""
CHANGED = "has changed without an edit"


class Host:
    """Restarts a single node with different fees. States are hashed only on request."""

    def __init__(self, load: Load, log_dir: Path) -> None:
        self._load = load
        self._log_dir = log_dir
        (self._addr,) = free_addrs(1)
        self.edit: dict[str, str] = {}
        self.mode = "refuse"

    def build(self, fee: int, *, crashes: bool = False) -> Raft[Any]:
        os.environ["SHOP_FEE"] = str(fee)
        self.shop = self._load(PROGRAM, self.edit).Shop
        config = quick_config(
            self._log_dir,
            changed_code=self.mode,
            verify_interval=0,
            raft_config=QUICK_ELECTIONS,
            shutdown_snapshot_timeout=0 if crashes else 120,
        )
        return Raft.build(1, self._addr, self.shop(), config)

    @asynccontextmanager
    async def running(self, fee: int, *, crashes: bool = False) -> AsyncIterator[Raft[Any]]:
        async with self.build(fee, crashes=crashes) as raft:
            await raft.wait_for(ready=True)
            yield raft

    async def sell_and_crash(self, fee: int) -> None:
        async with self.running(fee, crashes=True) as raft:
            await raft.call(self.shop.sell)

    async def restart(self, fee: int) -> tuple[int, bool]:
        """Returns the total, and whether the change was reported. The node then stops gracefully."""
        async with self.running(fee) as raft:
            total = await raft.read(lambda shop: shop.total)
            await raft.verify()  # the status then has all earlier reports
            error = raft.status.error
            assert error is None or CHANGED in str(error)
            return total, error is not None


@pytest.fixture
def host(load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Host:
    monkeypatch.setenv("SHOP_FEE", "1")  # so that it is removed after the test
    return Host(load, tmp_path)


@pytest.mark.parametrize("mode", ["refuse", "report"])
async def test_the_previous_value_restores_the_state(host: Host, mode: str, caplog: pytest.LogCaptureFixture) -> None:
    host.mode = mode
    await host.sell_and_crash(1)
    for fee in (100, 100, 10):
        assert await host.restart(fee) == (fee, True)
    assert "stopping without a final snapshot" in caplog.text

    assert await host.restart(1) == (1, False)
    assert await host.restart(100) == (1, False)


async def test_hashes_of_the_wrong_state_do_not_refuse_the_previous_value(host: Host) -> None:
    await host.sell_and_crash(1)
    async with host.running(100) as raft:
        await raft.call(host.shop.sell)
        await raft.verify()
    assert await host.restart(1) == (2, True)


async def test_a_stop_right_after_the_start_keeps_the_log(host: Host) -> None:
    await host.sell_and_crash(1)
    async with host.build(100):
        pass
    assert await host.restart(1) == (1, False)


async def test_a_requested_snapshot_keeps_the_new_state(host: Host) -> None:
    await host.sell_and_crash(1)
    async with host.running(100) as raft:
        await raft.call(host.shop.sell)
        await raft.snapshot()
        await raft.call(host.shop.sell)
    assert await host.restart(5) == (300, False)


async def test_a_checked_replay_is_not_reported(host: Host) -> None:
    host.edit = {"Sale().fee": "min(Sale().fee, 1)"}
    async with host.running(1, crashes=True) as raft:
        await raft.call(host.shop.sell)
        await raft.verify()
    assert await host.restart(100) == (1, False)


async def test_a_generated_wrapper_keeps_the_final_snapshot(host: Host) -> None:
    host.edit = {"#decorator": "@checked"}
    await host.sell_and_crash(1)
    assert await host.restart(1) == (1, False)
    assert await host.restart(100) == (1, False)


async def test_a_value_that_differs_in_each_process_is_reported_only_twice(host: Host) -> None:
    host.edit = {"class Sale:": "class Sale:\n    process: str = __name__"}
    await host.sell_and_crash(1)
    for is_reported in (True, True, False):
        assert await host.restart(1) == (1, is_reported)

    await host.sell_and_crash(1)
    assert await host.restart(1) == (2, False)
    assert await host.restart(100) == (2, False)
