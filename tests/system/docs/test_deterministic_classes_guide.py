"""The short examples of docs/guides/deterministic-classes.md do what their comments say."""

import sys
from pathlib import Path
from types import ModuleType

import pytest

from support.harness import one_node
from support.replicated.objects_format import GUIDE
from support.replicated.objects_format import accounts as accounts
from support.running.doc_examples import blocks, run_block
from support.running.source_modules import module_of

BLOCKS = {block.directive: block.text for block in blocks(GUIDE)}


async def test_the_caller_gets_the_code_and_data_of_a_refusal(tmp_path: Path, accounts: ModuleType) -> None:
    async with one_node(tmp_path, accounts.Accounts()) as raft:
        await raft.call(accounts.Accounts.deposit, "ann", 20)
        with pytest.raises(accounts.Refused) as caught:
            await raft.call(accounts.Accounts.withdraw, "ann", 500)
    assert (caught.value.code, caught.value.data, caught.value.committed) == ("poor", {"has": 20}, True)


async def test_a_command_of_the_bank_changes_two_parts(
    tmp_path: Path, accounts: ModuleType, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "accounts", accounts)
    bank = module_of(tmp_path / "bank.py", BLOCKS["save bank.py"])
    async with one_node(tmp_path, bank.Bank()) as raft:
        await run_block(BLOCKS["calls of parts"], raft=raft, Accounts=accounts.Accounts, Bank=bank.Bank)
        assert await raft.at("branches", "rome").call(accounts.Accounts.total) == 29
    assert capsys.readouterr().out == "1\n"
