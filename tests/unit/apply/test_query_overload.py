"""More queries than a node can run: which go first, and what the callers of the others are told."""

import asyncio
import math
import random
import threading
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from raftify_ffi import OverloadTimeout, RaftServiceClient, RaftTimeout, Replicated, command, kit, query
from raftify_ffi._apply import query_threads
from raftify_ffi._apply.query_queue import NO_DEADLINE, QueryQueue, Ticket
from raftify_ffi._apply.scheduler import Scheduler
from raftify_ffi._sql.node.thread_turns import ThreadTurns
from support.harness import one_node
from support.plugins.deadlines import growing_timeouts, times_out
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

STARTED: list[str] = []
OPENED = threading.Event()


class Reports(Replicated):
    version: int

    def __init__(self) -> None:
        self.version = 0

    @command
    def change(self) -> None:
        self.version += 1

    @query
    def report(self, name: str) -> int:
        STARTED.append(name)
        assert OPENED.wait(TIMEOUT)
        return self.version


@pytest.fixture(autouse=True)
def one_thread(monkeypatch):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 1)
    monkeypatch.setattr(query_threads, "_FAST_QUERY_S", 0.0)
    OPENED.set()
    yield
    OPENED.set()


@asynccontextmanager
async def node_and_client(tmp_path):
    async with (
        one_node(tmp_path, Reports(), verify_interval=0) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        await client.call(Reports.report, "a client's first call goes alone")
        yield raft, client


def hold_queries():
    STARTED.clear()
    OPENED.clear()


def queries_in(raft):
    return len(raft._lifecycle.host._queries._running)


async def overloaded(call):
    error = await times_out(call, RaftTimeout, "is overloaded", first=0.4)
    assert (type(error), error.committed, error.retryable) == (OverloadTimeout, False, True)


@pytest.mark.parametrize("route", ["node", "client"])
async def test_a_query_that_waits_too_long_gets_overloaded_and_never_runs(tmp_path, route):
    async with node_and_client(tmp_path) as (raft, client):
        caller = raft if route == "node" else client
        hold_queries()
        patient = asyncio.gather(*(caller.within(None).call(Reports.report, name) for name in "ab"))
        await until(lambda: STARTED)

        await overloaded(lambda timeout: caller.within(timeout).call(Reports.report, "late"))
        OPENED.set()
        assert await patient == [0, 0]
        await caller.call(Reports.report, "c")
        assert sorted(STARTED) == ["a", "b", "c"]


async def test_an_sql_query_that_gets_no_thread_gets_overloaded(tmp_path):
    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft:
        database = kit.Database(raft)
        await database.execute("CREATE TABLE t (v)")
        threads = raft.store._node.opened.queries._threads = ThreadTurns(0)
        patient = asyncio.create_task(database.query("SELECT 1", timeout=None))

        await overloaded(lambda timeout: database.query("SELECT 2", timeout=timeout))
        threads.release(NO_DEADLINE, 0.0)
        assert await patient == [(1,)]


async def test_a_store_that_answers_on_the_event_loop_skips_late_queries(tmp_path):
    started = set()

    class Slow(KeyValue):
        def query(self, data):
            started.add(data)
            time.sleep(0.01)  # stands for work

    async with one_node(tmp_path, Slow()) as raft:
        for timeout in growing_timeouts(0.4):
            # Newer queries may pass older ones, so any of these can be the ones that run.
            queries = [b"%f %d" % (timeout, number) for number in range(int(200 * timeout))]
            calls = (raft.query(data, timeout=timeout) for data in queries)
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            skipped = {data for data, outcome in zip(queries, outcomes) if isinstance(outcome, OverloadTimeout)}
            if skipped:
                break

        await raft.query(b"last", timeout=TIMEOUT)
        assert skipped.isdisjoint(started)


@pytest.mark.parametrize("name", ["its own", "19"])
async def test_a_light_caller_passes_a_backlog_even_with_a_query_that_is_part_of_it(tmp_path, name):
    async with node_and_client(tmp_path) as (raft, heavy), RaftServiceClient.connect(raft.addr) as light:
        await light.call(Reports.report, "first")
        hold_queries()
        backlog = asyncio.gather(*(heavy.call(Reports.report, str(number)) for number in range(20)))
        await until(lambda: queries_in(raft) == 20)
        call = asyncio.create_task(light.call(Reports.report, name))
        await until(lambda: queries_in(raft) == 21)

        OPENED.set()
        await asyncio.gather(backlog, call)
        assert name in STARTED[:2] and STARTED.count(name) == 1


async def test_a_call_runs_before_the_reruns_of_watches(tmp_path):
    async with node_and_client(tmp_path) as (raft, client):
        watches = [client.watch(Reports.report, str(number)) for number in range(70)]
        await asyncio.gather(*map(anext, watches))
        await raft.call(Reports.change)
        hold_queries()
        changes = asyncio.gather(*map(anext, watches))
        await until(lambda: queries_in(raft) == 64)
        call = asyncio.create_task(client.call(Reports.report, "call"))
        await until(lambda: queries_in(raft) == 65)

        OPENED.set()
        assert (await call, await changes) == (1, [1] * 70)
        assert STARTED[1] == "call"


@pytest.mark.parametrize(("useful_threads", "count"), [(2, 3), (8, 8)], ids=["computing", "sleeping"])
async def test_a_few_slow_watches_do_not_wait_for_each_other(tmp_path, monkeypatch, useful_threads, count):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 8)
    monkeypatch.setattr(query_threads, "_MAX_HOLD_UP_S", 2 * TIMEOUT)
    async with node_and_client(tmp_path) as (raft, client):
        watches = [client.watch(Reports.report, str(number)) for number in range(count)]
        await asyncio.gather(*map(anext, watches))
        await raft.call(Reports.change)
        raft._lifecycle.host._queries._applier.scheduler.threads._useful_threads = useful_threads
        hold_queries()
        results = asyncio.gather(*map(anext, watches))
        await until(lambda: len(STARTED) == count)

        OPENED.set()
        assert await results == [1] * count


@pytest.mark.parametrize("has_more_work", [False, True])
@pytest.mark.parametrize(("seconds", "is_pause"), [(0.04, False), (4.3, True)])
async def test_queries_get_time_to_run_after_a_long_store_method(monkeypatch, has_more_work, seconds, is_pause):
    now = 100.0
    monkeypatch.setattr("raftify_ffi._apply.scheduler.time", SimpleNamespace(monotonic=lambda: now))
    scheduler = Scheduler()
    scheduler.rest()
    scheduler.begin()
    now += seconds
    if has_more_work:
        await scheduler.between()
    scheduler.rest()
    assert scheduler.delays_queries == is_pause

    now += 1
    assert not scheduler.delays_queries


async def test_queries_yield_to_commands_that_they_have_delayed_until_those_are_applied(monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.scheduler._MAX_APPLIER_TURN_S", TIMEOUT)
    scheduler, retried = Scheduler(), asyncio.Future()
    scheduler.begin()
    scheduler.queries_ran(since=time.monotonic() - TIMEOUT)
    assert scheduler.postpone_queries(retried.set_result)

    await retried
    scheduler.rest()
    assert not scheduler.postpone_queries(retried.set_result)


@pytest.mark.parametrize(
    ("thread_cpu", "process_cpu", "threads"),
    [
        pytest.param(0.5, 1.0, 2, id="holds the GIL"),
        pytest.param(0.125, 1.0, 4, id="shares the GIL with seven others"),
        pytest.param(0.25, 1.0, 2, id="shares the GIL with three others"),
        pytest.param(1.0, 3.9, 5, id="computes in parallel"),
        pytest.param(0.0, 1.0, 8, id="sleeps beside a busy loop"),
        pytest.param(0.01, 0.1, 8, id="mostly sleeps"),
        pytest.param(0.05, 0.7, 8, id="mostly sleeps beside a busy loop"),
    ],
)
def test_a_backlog_uses_only_the_threads_that_help(monkeypatch, thread_cpu, process_cpu, threads):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 8)
    assert query_threads._useful_threads(1.0, thread_cpu, process_cpu) == threads


@pytest.mark.parametrize("seed", range(3))
def test_busy_callers_get_equal_time_and_reruns_a_fifth(seed):
    rng, line = random.Random(seed), QueryQueue(lambda _: True)
    callers = [Ticket(caller) for caller in range(rng.randint(1, 5))]
    costs = {ticket: rng.uniform(0.002, 0.04) for ticket in [*callers, Ticket(is_rerun=True)]}
    used = dict.fromkeys(costs, 0.0)
    for ticket in 3 * list(costs):
        line.put(ticket, None)

    while sum(used.values()) < 20:
        (ticket, _), *rest = line.take(rng.randint(1, 9), 0.0)
        line.put_back(rest, 0.0)
        line.charge(ticket, costs[ticket])
        line.put(ticket, None)
        used[ticket] += costs[ticket]
    assert list(used.values()) == pytest.approx([16 / len(callers)] * len(callers) + [4], rel=0.15)
    assert len(line) == 3 * len(costs)


def test_a_query_yields_to_newer_ones_after_half_of_its_wait():
    line = QueryQueue(lambda _: True)
    for name, since, wait in [("old", 0, 10), ("new", 4, 10), ("patient", 4, math.inf)]:
        line.put(Ticket.within(since, wait), name)
    assert [line.take(1, 6)[0][1] for _ in range(3)] == ["new", "old", "patient"]
