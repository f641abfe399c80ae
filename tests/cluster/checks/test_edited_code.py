"""With default settings, an edited command never applies an acknowledged call again (S29, changed code)."""

import copy
import json
import pickle
import random
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from raftify_ffi import Config, Raft, WrongDirectory
from support.harness import QUICK_ELECTIONS, free_addrs, quick_config
from support.polling import until
from support.replicated.releases import IMPORTS, Load, edited
from support.replicated.releases import load as load

PROGRAM = """
import os
@dataclass
class Terms:
    bonus: int = int(os.environ.get("ACCOUNT_BONUS", 0))
class Plan(Enum):
    FREE = {"seats": 1}
    def is_free(self): return self is type(self).FREE
class Account(Replicated):
    balance: int = 0
    @command
    def deposit(self) -> None:
        self.balance += 100 + Terms().bonus
"""
FEE = {"100": "99"}
UNINSPECTABLE = {"Terms().bonus": "0 * Plan['FREE'].is_free()"}
CRASH = {"shutdown_snapshot_timeout": 0}


class Bank:
    """Runs one release after another on a single node. States are hashed only on request."""

    def __init__(self, log_dir: Path) -> None:
        self.record = log_dir / "node-1" / "code.json"
        self._log_dir = log_dir
        (self._addr,) = free_addrs(1)

    def node(self, module: Any, **settings: Any) -> Raft[Any]:
        config = quick_config(self._log_dir, raft_config=QUICK_ELECTIONS, verify_interval=0, **settings)
        return Raft.build(1, self._addr, module.Account(), config)

    async def run(self, module: Any, deposits: int, **settings: Any) -> int:
        async with self.node(module, **settings) as raft:
            for _ in range(deposits):
                await raft.call(module.Account.deposit)
            balance = await raft.read(lambda account: account.balance)
            await raft.verify()
            return balance

    async def expect_refusal(self, module: Any, **settings: Any) -> str:
        before = self.record.read_bytes()
        with pytest.raises(WrongDirectory) as caught:
            await self.run(module, 0, **settings)
        assert self.record.read_bytes() == before
        return str(caught.value)

    async def expect_report(self, module: Any) -> int:
        async with self.node(module, **CRASH) as raft:
            await until(lambda: raft.status.error)
            return await raft.read(lambda account: account.balance)

    def edit_record(self, **changes: Any) -> None:
        contents = json.loads(self.record.read_text())
        for release in (*contents["runs"], contents["deployments"]["last"]):
            release.update(changes)
        self.record.write_text(json.dumps(contents))


@pytest.fixture
def bank(tmp_path: Path) -> Bank:
    return Bank(tmp_path)


def test_the_default_reads_as_refuse() -> None:
    assert Config().changed_code == Config(changed_code=None).changed_code == "refuse"


async def test_after_a_crash_an_edit_is_refused_and_the_rollback_needs_no_hash(load: Load, bank: Bank) -> None:
    old, new = load(PROGRAM), load(PROGRAM, FEE)
    await bank.run(old, 3, **CRASH)
    assert "start the previous release once more" in await bank.expect_refusal(new)

    assert await bank.run(old, 0) == 300
    assert await bank.run(new, 1) == 399
    assert await bank.run(old, 1) == 499


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(2, 12))])
async def test_no_sequence_of_edits_and_stops_changes_an_acknowledged_balance(
    load: Load, bank: Bank, seed: int
) -> None:
    draw = random.Random(seed)
    releases = {amount: load(PROGRAM, {"100": str(amount)}) for amount in (1, 100, 10_000)}
    balance = await bank.run(releases[1], 1)
    #: The release whose deposits no snapshot covers.
    crashed = None

    for _ in range(10):
        amount, deposits, crashes = draw.choice([*releases]), draw.randrange(2), draw.random() < 0.4
        if crashed not in (None, amount):
            await bank.expect_refusal(releases[amount])
            continue

        balance += amount * deposits
        assert await bank.run(releases[amount], deposits, **(CRASH if crashes else {})) == balance
        crashed = amount if crashes and (deposits or crashed) else None


async def test_a_graceful_stop_does_not_excuse_a_changed_schema(load: Load, bank: Bank) -> None:
    await bank.run(load(PROGRAM), 1)
    error = await bank.expect_refusal(load(PROGRAM, FEE, {"balance: int = 0": "balance: int = 0\n    limit: int = 0"}))
    assert "`Account.limit` was added" in error


async def test_a_marked_edit_starts_after_a_crash(load: Load, bank: Bank) -> None:
    marked = {
        "(Replicated)": "(Replicated, version=2)",
        "@command": "@command(changed=2)",
        "100": "101 - self.raft.version",
    }
    await bank.run(load(PROGRAM), 3, **CRASH)
    assert await bank.run(load(PROGRAM, marked), 1) == 400


async def test_unedited_code_starts_although_its_replay_differs(
    load: Load, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    await bank.run(load(PROGRAM), 3, **CRASH)
    with monkeypatch.context() as patch:
        patch.setenv("ACCOUNT_BONUS", "1")
        assert "The source is the same" in await bank.expect_refusal(load(PROGRAM), changed_code="refuse")
        assert await bank.expect_report(load(PROGRAM)) == 303
    assert await bank.run(load(PROGRAM), 0) == 300


async def test_unedited_code_starts_on_another_python_even_with_an_explicit_refuse(
    load: Load, bank: Bank, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("raftify_ffi._checks.releases.hashing.fingerprint._PYTHON", "cpython-314")
        patch.setenv("ACCOUNT_BONUS", "1")  # stands for a value that depends on the interpreter
        await bank.run(load(PROGRAM), 3, changed_code="refuse", **CRASH)

    async with bank.node(load(PROGRAM), changed_code="refuse") as raft:
        assert "`Account.balance` differs" in await until(lambda: raft.status.error)


async def test_unedited_code_starts_after_it_has_replayed_an_edit_under_report(load: Load, bank: Bank) -> None:
    new = load(PROGRAM, FEE)
    await bank.run(load(PROGRAM), 3, changed_code="report", **CRASH)
    assert await bank.run(new, 0, changed_code="report") == 297

    for _ in range(2):
        assert await bank.expect_report(new) == 297
    await bank.expect_refusal(load(PROGRAM, {"100": "98"}))


async def test_a_command_that_cannot_be_inspected_is_refused_only_on_request(load: Load, bank: Bank) -> None:
    old = load(PROGRAM, UNINSPECTABLE)
    async with bank.node(old, **CRASH) as raft:
        await raft.call(old.Account.deposit)

    new = load(PROGRAM, UNINSPECTABLE, FEE)
    await bank.expect_refusal(new, changed_code="refuse")
    assert await bank.expect_report(new) == 99


async def test_a_record_without_source_digests_refuses_only_on_request(load: Load, bank: Bank) -> None:
    old = load(PROGRAM)
    async with bank.node(old, **CRASH) as raft:
        await raft.call(old.Account.deposit)
    bank.edit_record(source={}, id="")

    new = load(PROGRAM, FEE)
    await bank.expect_refusal(new, changed_code="refuse")
    assert await bank.expect_report(new) == 99


async def test_a_class_without_a_file_is_refused_only_on_request(bank: Bank, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_cell(*edits: dict[str, str]) -> ModuleType:
        module = ModuleType("notebook")
        monkeypatch.setitem(sys.modules, "notebook", module)
        exec(compile(IMPORTS + edited(PROGRAM, *edits), "<cell>", "exec", dont_inherit=True), vars(module))
        return module

    await bank.run(run_cell(), 1)
    assert await bank.run(run_cell(FEE), 1, **CRASH) == 199

    await bank.expect_refusal(run_cell(), changed_code="refuse")
    assert await bank.expect_report(run_cell()) == 200


async def test_a_copy_of_the_default_settings_is_no_stricter(load: Load, bank: Bank, tmp_path: Path) -> None:
    old = load(PROGRAM)
    async with bank.node(old, **CRASH) as raft:
        await raft.call(old.Account.deposit)
    bank.edit_record(source={}, id="")

    config = pickle.loads(pickle.dumps(copy.deepcopy(raft.config)))
    async with Raft.build(1, raft.addr, load(PROGRAM, FEE).Account(), config) as raft:
        assert "Account.deposit has changed" in await until(lambda: raft.status.error)
