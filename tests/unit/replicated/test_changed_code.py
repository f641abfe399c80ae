"""A changed command body does not rewrite history, or the node reports it."""

from __future__ import annotations

import asyncio
import bisect
import sys
import types
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest
from cli_runner import raftify_cli
from cluster import free_addrs, quick_config
from modules import module_of
from polling import until

from raftify_ffi import Closed, Raft, Replicated, Since, command, query
from raftify_ffi._replicated.replicated import versions_of
from raftify_ffi._replicated.versions.fingerprint import Body, Fingerprint, fingerprint_of
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import Cluster

pytestmark = pytest.mark.smoke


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
    addr, config = free_addrs(1)[0], quick_config(tmp_path)
    async with Raft.build(1, addr, Bank(), config) as raft:
        await raft.call(Bank.withdraw, 10)
        await raft.close(timeout=0)
    for _ in range(2):
        async with Raft.build(1, addr, WithFee(), config) as raft:
            assert await raft.call(Bank.left) == 89
            await until(lambda: raft.status.error)
            assert "the code of Bank.withdraw has changed" in str(raft.status.error)
    assert [record.levelname for record in caplog.records if "has changed" in record.getMessage()] == ["ERROR"] * 2
    for cls in (Bank, WithFee):
        async with Raft.build(1, addr, cls(), config) as raft:
            assert (await raft.call(Bank.left), raft.status.error) == (90, None)


async def test_members_that_run_different_code_are_unhealthy_and_a_lagging_one_replays_nothing(tmp_path: Path) -> None:
    program = [Bank]
    async with Cluster(lambda: program[0](), tmp_path) as cluster:
        await cluster.call(Bank.withdraw, 10)
        await cluster.settle()
        await cluster[3].stop()
        await cluster.call(Bank.withdraw, 10)
        await cluster[2].raft.within(30).call(Bank.left)
        await cluster[2].stop()
        program[0] = WithFee
        await cluster[2].start()
        await until(lambda: cluster[1].status.error and cluster[2].status.error)
        assert "Bank.withdraw differs from that on node 2" in str(cluster[1].status.error)
        shown = await asyncio.to_thread(raftify_cli, tmp_path, "status", cluster.addrs[1])
        assert "Bank.withdraw differs" in shown.stdout
        await cluster[1].stop()
        await asyncio.gather(cluster[1].start(), cluster[3].start())
        assert [await node.raft.within(30).call(Bank.left) for node in cluster.nodes] == [80] * 3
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


SOURCE = """
from dataclasses import dataclass
from raftify_ffi import Timed, command, query
FEE = 1
def rounded(amount): return round(amount, 2)
@dataclass
class Item:
    price: int = 3
    def cost(self): return self.price * 4
class Shop(Timed):
    items: list[Item]
    LIMIT = 5
    def _fee(self): return FEE + self.LIMIT
    def on_alarm(self, name): self.items.pop(6)
    @command
    def buy(self, item: Item) -> str:
        total = rounded(item.cost() + self._fee())
        self.items.append(Item())
        return f"{total:>9} paid"
    @query
    def count(self) -> int: return 7
"""


@pytest.fixture(params=["source", "no source"])
def fingerprint(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    def of(text: str) -> Fingerprint:
        module, file = types.ModuleType("shop"), tmp_path / f"shop_{hash(text)}.py"
        if request.param == "source":
            file.write_text(text)
            module.__file__ = str(file)
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(compile(text, str(file), "exec", dont_inherit=True), vars(module))
        return fingerprint_of(versions_of(module.Shop))

    return of


def test_only_changes_that_a_command_reaches_count(fingerprint: Callable[[str], Fingerprint]) -> None:
    before = fingerprint(SOURCE)
    for old, new, changed in (
        ("FEE = 1", "\n\n# The fee.\nFEE = (1)", []),
        ("        total =", '        """Buys."""\n\n        total =', []),
        ("item.cost() + self", "\n item.cost()  # net\n + self", []),
        ("Item", "Article", []),
        ("return 7", "return 8", []),
        ("FEE = 1", "FEE = 2", ["Shop.buy"]),
        ("amount, 2", "amount, 1", ["Shop.buy"]),
        ("= 3", "= 0", ["Shop.buy"]),
        ("* 4", "* 5", ["Shop.buy"]),
        ("LIMIT = 5", "LIMIT = 6", ["Shop.buy"]),
        ("FEE +", "FEE -", ["Shop.buy"]),
        (" paid", " due", ["Shop.buy"]),
        ("pop(6)", "pop(0)", ["Shop.pass_time"]),
    ):
        assert fingerprint(SOURCE.replace(old, new)).changes(before, 1) == dict.fromkeys(changed, False), new


@pytest.mark.parametrize("fingerprint", ["source"], indirect=True)
def test_the_hash_is_the_same_on_every_python_version(fingerprint: Callable[[str], Fingerprint]) -> None:
    ((_, _, bodies),) = fingerprint(SOURCE).classes
    assert bodies["Shop.buy"].source == "4be1ca09c01a"


QUIRKS = """
import enum
from raftify_ffi import Replicated, command
class Order(str, enum.Enum):
    title = "title"
    date = "date"
class Bag(dict): ...
Counts = Bag[str, int]
class Shop(Replicated):
    order: Order
    @command
    def rename(self, text: str) -> str:
        return text.title() if self.order is Order.date else str(Counts())
"""
#: The hashes that release 0.2.0 computes on Python 3.10.13, 3.11.2, 3.11.7, and 3.12 to 3.14.
HASHES_IN_0_2_0 = ("19dc7e7fd494", "6476e5b332c6", "6476e5b332c6", "670fa6f86096")


@pytest.mark.parametrize("fingerprint", ["source"], indirect=True)
def test_code_that_each_python_shows_differently_agrees_with_all_of_them(
    fingerprint: Callable[[str], Fingerprint],
) -> None:
    mine, changed = fingerprint(QUIRKS), fingerprint(QUIRKS.replace("text.title()", "text.upper()"))
    body = mine.classes[0][2]["Shop.rename"]
    assert body.variants == HASHES_IN_0_2_0
    assert body.source == HASHES_IN_0_2_0[bisect.bisect([(3, 11), (3, 11, 3), (3, 12)], sys.version_info[:3])]
    for source in HASHES_IN_0_2_0:
        for variants in ((), body.variants):
            other = Fingerprint("another Python", [(1, 1, {"Shop.rename": Body(source, "", 0, variants)})])
            assert mine.changes(other, 1) == other.changes(mine, 1) == mine.within(0).changes(other.within(0), 1) == {}
            assert changed.changes(other, 1) == other.changes(changed, 1) == {"Shop.rename": False}
    assert fingerprint(QUIRKS.replace('= "title"', '= "name"')).changes(mine, 1) == {"Shop.rename": False}


@pytest.mark.parametrize("use", ["fees.fee()", "fees.FEE", "FEE", "self.fee()", "partial_fee()"])
def test_a_change_in_another_module_of_the_application_counts(
    use: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = f"""
import functools, fees, raftify_ffi
from fees import FEE
partial_fee = functools.partial(fees.fee)
class Shop(raftify_ffi.Replicated):
    fee = staticmethod(fees.fee)
    @raftify_ffi.command
    def buy(self) -> int:
        total: int = {use}
        return total
"""

    def with_fee(fee: int) -> Fingerprint:
        fees = module_of(tmp_path / f"fees_{fee}.py", f"FEE = {fee}\ndef fee(): return FEE\n")
        monkeypatch.setitem(sys.modules, "fees", fees)
        monkeypatch.setitem(sys.modules, fees.__name__, fees)
        return fingerprint_of(versions_of(module_of(tmp_path / "shop.py", shop).Shop))

    assert with_fee(1).changes(with_fee(1), 1) == {}
    assert with_fee(1).changes(with_fee(2), 1) == {"Shop.buy": False}


def test_the_kit_has_no_fingerprint() -> None:
    assert fingerprint_of(versions_of(SharedState)).classes == []


def test_a_change_beyond_the_size_limit_of_the_handshake_is_still_noticed() -> None:
    def announced(last: str) -> Fingerprint:
        bodies = {f"Bank.command_{number:03}": Body("a" * 12, "b" * 12) for number in range(999)}
        return Fingerprint("python", [(1, 1, bodies | {"Bank.last": Body(last, last)})]).within(16 << 10)

    assert len(msgspec.json.encode(announced("old"))) <= 16 << 10
    assert not announced("old").changes(announced("old"), 1)
    (name,) = announced("old").changes(announced("new"), 1)
    assert name.startswith("one of the ")
