"""The short examples of docs/classes.md do what their comments say."""

from __future__ import annotations

import sys
import textwrap
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from support.harness import one_node
from support.replicated.objects_format import GUIDE
from support.replicated.objects_format import accounts as accounts
from support.running.doc_examples import blocks
from support.running.source_modules import module_of

BLOCKS = {block.directive: block.text for block in blocks(GUIDE)}


async def run_block(directive: str, **names: Any) -> None:
    exec("async def block():\n" + textwrap.indent(BLOCKS[directive], "    "), names)
    await names["block"]()


async def test_the_caller_gets_the_code_and_data_of_a_refusal(
    tmp_path: Path, accounts: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    async with one_node(tmp_path, accounts.Accounts()) as raft:
        await raft.call(accounts.Accounts.deposit, "ann", 20)
        await run_block("refusal", raft=raft, Accounts=accounts.Accounts, Refused=accounts.Refused)
    assert capsys.readouterr().out == "poor {'has': 20}\n"


async def test_a_command_of_the_bank_changes_two_parts(
    tmp_path: Path, accounts: ModuleType, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "accounts", accounts)
    bank = module_of(tmp_path / "bank.py", BLOCKS["save bank.py"])
    async with one_node(tmp_path, bank.Bank()) as raft:
        await run_block("calls of parts", raft=raft, Accounts=accounts.Accounts, Bank=bank.Bank)
        assert await raft.at("branches", "rome").call(accounts.Accounts.total) == 29
    assert capsys.readouterr().out == "1\n"


async def test_the_datastore_stores_the_user_that_it_returns(tmp_path: Path) -> None:
    desk = module_of(tmp_path / "desk.py", BLOCKS["save desk.py"])
    async with one_node(tmp_path, desk.Desk()) as raft:
        user = await raft.call(desk.Desk.sign_up, "ann@example.com")
        assert await raft.read(lambda state: (dict(state.users), state.signups)) == ({user.id: user}, 1)
