"""A datastore's queries and watches beside commands, on real nodes."""

import asyncio
import itertools
import random
import threading
import time
from collections import Counter
from dataclasses import dataclass
from typing import Annotated

import pytest

from raftify_ffi import Datastore, Index, RaftError, RaftServiceClient, RaftTimeout, Table, command, query
from support.node import slow_queries
from support.node.slow_queries import gate as gate
from support.polling import TIMEOUT, until

ACCOUNTS = 200
RUNS = Counter()
ENDED = threading.Event()


@dataclass
class Account:
    balance: int
    note: str = ""


class Bank(Datastore):
    accounts: Annotated[Table[int, Account], Index("balance")]
    transfers: int = 0

    def __init__(self):
        for number in range(ACCOUNTS):
            self.accounts[number] = Account(100, "x" * 2 * number)

    @command
    def transfer(self, source: int, target: int, amount: int) -> int:
        self.accounts[source].balance -= amount
        self.accounts[target].balance += amount
        self.transfers += 1
        return self.transfers

    @query
    def balance(self, number: int) -> int:
        RUNS[number] += 1
        return self.accounts[number].balance

    @query
    def held_balance(self, number: int) -> list[int]:
        before = self.accounts[number].balance
        time.sleep(0.002)  # a query that was fast would next run on the event loop
        slow_queries.GATE.pass_through()
        return [before, self.accounts[number].balance, self.transfers]

    @query
    def audit(self) -> list[int]:
        """Returns the number of transfers before and after two slow scans, and their totals."""
        before, totals = self.transfers, []
        for scan in (self.accounts.scan(), self.accounts.by("balance").scan()):
            totals.append(0)
            for number, account in scan:
                totals[-1] += account.balance
                if number % 20 == 0:
                    time.sleep(0.001)
        return [before, self.transfers, *totals]

    @query
    def endless(self) -> None:
        try:
            for _ in range(20_000):
                time.sleep(self.accounts[0].balance / 100_000)
        except Exception:
            ENDED.set()
            raise


@pytest.fixture
async def node(raft_cluster):
    RUNS.clear()
    ENDED.clear()
    return (await raft_cluster(Bank, nodes=1)).leader.raft


@pytest.fixture(params=["member", "client"])
async def caller(request, node):
    async with RaftServiceClient.connect(node.addr) as client:
        yield node if request.param == "member" else client


async def test_commands_do_not_wait_for_a_query_which_sees_one_state(caller, gate):
    held = asyncio.create_task(caller.within(TIMEOUT).call(Bank.held_balance, 0))
    await gate.wait_for()
    for number in range(1, 4):
        assert await caller.within(TIMEOUT).call(Bank.transfer, 0, 1, 10) == number
        assert await caller.within(TIMEOUT).call(Bank.balance, 0) == 100 - 10 * number

    later = asyncio.create_task(caller.within(TIMEOUT).call(Bank.held_balance, 0))
    await gate.wait_for()  # it does not share the first run
    gate.opened.set()
    assert (await held, await later) == ([100, 100, 0], [70, 70, 3])


async def test_a_query_ends_at_its_callers_deadline(caller, caplog):
    with pytest.raises(RaftTimeout):
        await caller.within(0.5).call(Bank.endless)
    await until(ENDED.is_set)
    await caller.within(TIMEOUT).call(Bank.balance, 0)
    assert "a query raised" not in caplog.text


async def test_new_queries_wait_while_old_states_fill_the_memory(node, gate, monkeypatch, caplog):
    held = asyncio.create_task(node.within(TIMEOUT).call(Bank.held_balance, 0))
    await gate.wait_for()
    monkeypatch.setattr("raftify_ffi._capacity.plan.MemoryPlan.work", 1)
    assert await node.within(TIMEOUT).call(Bank.balance, 5) == 100  # nothing has changed yet

    await node.within(TIMEOUT).call(Bank.transfer, 0, 1, 10)
    waiting = asyncio.create_task(node.within(TIMEOUT).call(Bank.balance, 1))
    await node.within(TIMEOUT).call(Bank.transfer, 0, 1, 10)
    await until(lambda: "running ones such as Bank.held_balance" in caplog.text)
    assert RUNS[1] == 0
    gate.opened.set()
    assert (await held, await waiting) == ([100, 100, 0], 120)


async def test_a_watch_sees_a_change_that_is_applied_while_it_runs(caller, gate):
    gate.opened.set()
    watch = caller.watch(Bank.held_balance, 0)
    assert await anext(watch) == [100, 100, 0]
    await gate.wait_for()

    gate.opened.clear()
    change = asyncio.create_task(anext(watch))
    await gate.wait_for()
    await caller.within(TIMEOUT).call(Bank.transfer, 0, 1, 10)
    gate.opened.set()
    assert await change == [90, 90, 1]


async def test_writes_to_other_rows_do_not_rerun_a_watch(caller):
    watches = {number: caller.watch(Bank.balance, number) for number in range(4)}
    assert [await anext(watch) for watch in watches.values()] == [100] * 4
    changes = [asyncio.create_task(anext(watch)) for watch in watches.values()]
    await until(lambda: all(RUNS[number] >= 2 for number in watches))

    for _ in range(40):
        await caller.within(TIMEOUT).call(Bank.transfer, 10, 11, 1)
        await asyncio.sleep(0.01)
    assert max(RUNS.values()) <= 4  # a run that a write overlaps is repeated

    for number in (0, 2):
        await caller.within(TIMEOUT).call(Bank.transfer, number, number + 1, 5)
    assert await asyncio.gather(*changes) == [95, 105, 95, 105]


@pytest.mark.parametrize("seed", range(1))
async def test_audits_are_consistent_and_linearizable_through_snapshots_and_leader_changes(raft_cluster, seed):
    rng = random.Random(seed)
    cluster = await raft_cluster(Bank)
    acknowledged, audits = 0, Counter()

    async def write(client):
        nonlocal acknowledged
        while True:
            source, target = rng.sample(range(ACCOUNTS), 2)
            number = await client.within(TIMEOUT).call(Bank.transfer, source, target, rng.randrange(50))
            acknowledged = max(acknowledged, number)

    async def audit(name, caller):
        while True:
            known = acknowledged
            try:
                before, after, *totals = await caller().within(rng.choice((0.01, 5, 5))).call(Bank.audit)
            except RaftError:
                await asyncio.sleep(0.01)
                continue
            assert (known <= before == after, totals) == (True, [100 * ACCOUNTS] * 2)
            audits[name] += 1

    async def wait_for_progress():
        goal = audits + Counter(("client", "member") * 2)
        await until(lambda: audits >= goal)

    async with RaftServiceClient.connect(*cluster.addrs.values()) as client, asyncio.TaskGroup() as group:
        members = itertools.cycle(cluster.nodes)
        running = lambda: next(node for node in members if node.is_running).raft  # noqa: E731
        work = [write(client), write(client), audit("client", lambda: client), audit("member", running)]
        tasks = [group.create_task(one) for one in work]

        for _ in range(2):
            await wait_for_progress()
            await rng.choice(cluster.nodes).raft.snapshot()
            leader = await cluster.wait_for_leader()
            if rng.random() < 0.5:
                await leader.kill()
                await wait_for_progress()
                await leader.start()
            else:
                with cluster.partition([leader]):
                    await wait_for_progress()

        watch = client.watch(Bank.audit)
        await anext(watch)
        known = acknowledged
        async for before, *_ in watch:
            if before > known:
                break
        for task in tasks:
            task.cancel()
