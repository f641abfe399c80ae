"""The releases of docs/guides/changing-fields.md, deployed one node at a time."""

import asyncio
import random
from decimal import Decimal
from itertools import count

import pytest

from raftify_ffi import RaftServiceClient
from support.harness import LoopCluster, free_addrs, one_node
from support.polling import TIMEOUT
from support.replicated.datastore_releases import load
from support.restarts.recipe import Page
from support.running.cli_runner import raftify_cli
from support.running.doc_examples import patched, run_block

PAGE = Page("docs/guides/changing-fields.md")
FIRST = PAGE.code("bank.py")
ADD = patched(FIRST, PAGE.code("add"))
SWITCH = patched(ADD, PAGE.code("switch"))
RETIRE = patched(SWITCH, PAGE.code("retire"))


async def backfill(client, bank):
    """Returns the number of pages."""
    pages = []
    await run_block(PAGE.code("backfill"), client=client, Bank=bank, print=lambda *words: pages.append(words))
    return len(pages)


def with_accounts(source, accounts):
    """Returns the first state of a release."""
    module = load(source)
    bank = module.Bank()
    for number in range(accounts):
        bank.accounts[number] = module.Account(f"Ann Lee{number}", number)
    return bank


class Customers:
    """Opens accounts, pays into them, edits them and reads their statements, and fails at any error or wrong answer."""

    def __init__(self, accounts):
        self.balances = {number: Decimal(number) / 100 for number in range(accounts)}
        self._numbers = count(accounts)
        self._rng = random.Random(0)
        self.edits_records = True

    async def act(self, raft):
        bank, new = type(raft.store), next(self._numbers)
        await raft.call(bank.open, new, "Ann", f"Lee{new}")
        self.balances[new] = Decimal(0)

        for number in (new, self._rng.choice(list(self.balances))):
            await raft.call(bank.deposit, number, Decimal("1.25"))
            self.balances[number] += Decimal("1.25")

        if self.edits_records:
            await self._edit_record(raft, new)

    async def _edit_record(self, raft, number):
        """Callers edit the new fields from release 2 on, which has dropped the backfill."""
        bank = type(raft.store)
        account = await raft.call(bank.get, number)
        if hasattr(bank, "backfill") or not hasattr(account, "balance"):
            account.cents += 300
        else:
            account.balance += 3
        await raft.call(bank.save, number, account)
        self.balances[number] += 3

    async def check(self, raft):
        found = await asyncio.gather(*(raft.call(type(raft.store).statement, number) for number in self.balances))
        assert found == [f"Ann Lee{number}: {balance:.2f}" for number, balance in self.balances.items()]


@pytest.mark.parametrize("rolls_back", [False, pytest.param(True, marks=pytest.mark.deep)])
async def test_no_call_fails_and_no_value_changes_in_the_three_releases(tmp_path, rolls_back):
    add = ADD.replace("500)", "7)")
    stores = dict.fromkeys((1, 2, 3), lambda: with_accounts(FIRST, 20))
    customers = Customers(20)

    async with LoopCluster(lambda node_id: stores[node_id](), tmp_path) as cluster:

        async def deploy(source):
            for node in cluster.nodes:
                stores[node.id] = load(source).Bank
                await node.restart()
                # Each release leads beside the other.
                for leader in (cluster[1], cluster[3]) if node.id == 1 else ():
                    await cluster.transfer(leader)
                    for caller in (cluster[1], cluster[3]):
                        await customers.act(caller.raft)
                        await customers.check(caller.raft)

        async def backfill_beside_writes():
            raft = cluster[1].raft
            async with RaftServiceClient.connect(raft.addr) as client:
                pages, _ = await asyncio.gather(backfill(client.within(TIMEOUT), type(raft.store)), customers.act(raft))
            assert pages > 3

        await deploy(add)
        await backfill_beside_writes()
        if rolls_back:
            customers.edits_records = False  # the first release cannot save a filled row
            await deploy(FIRST)  # it changes rows that are filled already
            await deploy(add)
            customers.edits_records = True
            await backfill_beside_writes()
        for source in (SWITCH, add, SWITCH, RETIRE, SWITCH, RETIRE) if rolls_back else (SWITCH, RETIRE):
            await deploy(source)
        await customers.check(cluster[3].raft)
        assert not (await cluster.leader.raft.verify()).differences


@pytest.mark.deep
async def test_rehearse_finds_a_row_that_the_backfill_has_missed(tmp_path):
    (tmp_path / "bank.py").write_text(RETIRE)
    (addr,) = free_addrs(1)
    async with one_node(tmp_path, with_accounts(FIRST, 3), addr=addr) as raft:
        await raft.call(type(raft.store).open, 3, "Ann", "Lee")

    async def rehearse(raft):
        (tmp_path / "bank.backup").unlink(missing_ok=True)
        await raft.backup(tmp_path / "bank.backup")
        return await asyncio.to_thread(raftify_cli, tmp_path, *PAGE.code("rehearse").split()[1:])

    bank = load(ADD).Bank
    async with one_node(tmp_path, bank(), addr=addr) as raft:
        await raft.call(bank.backfill, 0)
        missed = await rehearse(raft)
        assert missed.returncode == 1 and "Bank.accounts[0]" in missed.stderr

        await backfill(raft, bank)
        assert (await rehearse(raft)).returncode == 0


FILL = """
    @command
    def open_many(self, start: int) -> None:
        for number in range(start, start + 5000):
            self.accounts[number] = Account(f"Ann Lee{number}", number)
"""


@pytest.mark.deep
@pytest.mark.hangs_after(900)
async def test_the_backfill_pages_through_a_million_rows_while_other_commands_run(tmp_path):
    rows, (addr,) = 1_000_000, free_addrs(1)
    bank = load(FIRST + FILL).Bank
    async with one_node(tmp_path, bank(), addr=addr) as raft:
        for start in range(0, rows, 5000):
            await raft.call(bank.open_many, start)

    bank, deposits = load(ADD).Bank, 0
    async with one_node(tmp_path, bank(), addr=addr) as raft:
        pages = asyncio.create_task(backfill(raft, bank))
        while not pages.done():
            await raft.call(bank.deposit, rows - 1, Decimal(1))
            deposits += 1
        assert await pages == rows // 500
        assert deposits > 1000

        def wrong_rows(state):
            return [
                number
                for number, row in state.accounts.items()
                if (row.first, row.last, row.balance) != ("Ann", f"Lee{number}", Decimal(row.cents) / 100)
            ]

        assert wrong_rows(raft.store) == []

    bank = load(RETIRE).Bank
    async with one_node(tmp_path, bank(), addr=addr) as raft:
        assert await raft.call(bank.statement, rows - 1) == f"Ann Lee{rows - 1}: {9999 + deposits}.99"
