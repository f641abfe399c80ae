"""More queries than a node can run: which go first, and what the callers of the others are told."""

import asyncio
import math
import threading
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from raftify_ffi import (
    MachineFailed,
    OverloadTimeout,
    RaftServiceClient,
    RaftTimeout,
    Replicated,
    command,
    kit,
    query,
)
from raftify_ffi._apply import fast_queries, query_threads, thread_limit
from raftify_ffi._apply.query_ticket import NO_DEADLINE
from raftify_ffi._apply.scheduler import Scheduler
from raftify_ffi._apply.thread_limit import ThreadLimit
from raftify_ffi._bridge.reads import Readers
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._sql.node import queries as sql_queries
from raftify_ffi._sql.node.thread_turns import ThreadTurns
from support.harness import one_node
from support.plugins.deadlines import growing_timeouts, times_out
from support.polling import TIMEOUT, until
from support.state_machines.stores import KeyValue

STARTED: list[str] = []
OPENED = threading.Event()
LATE_S = 0.2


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

    @query
    def thread(self) -> int:
        return threading.get_ident()


class Recording(KeyValue):
    """Answers on the event loop. `b"pause"` is a command that waits for `resumed`."""

    def __init__(self):
        super().__init__()
        self.events = []
        self.paused = asyncio.Event()
        self.resumed = asyncio.Event()

    async def apply(self, command):
        self.events.append(command)
        if command == b"pause":
            self.paused.set()
            await self.resumed.wait()

    def query(self, data):
        self.events.append(data)
        if data.startswith(b"slow"):
            time.sleep(0.015)  # stands for work


@pytest.fixture(autouse=True)
def one_thread(monkeypatch):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 1)
    monkeypatch.setattr(fast_queries, "_FAST_QUERY_S", 0.0)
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


def stale_client(raft):
    """Its queries reach the store in the middle of a command, because they do not wait for it in the engine."""
    return RaftServiceClient.connect(f"raftify://{raft.addr}?level=stale")


def hold_queries():
    STARTED.clear()
    OPENED.clear()


def queries_in(raft):
    return len(raft._lifecycle.host._queries._running)


@asynccontextmanager
async def paused(raft, monkeypatch):
    """Keeps the node in the middle of a store method."""
    begun, resumed = asyncio.Event(), asyncio.Event()
    snapshot = DeterministicMachine.snapshot

    async def held_snapshot(machine):
        begun.set()
        await resumed.wait()
        return await snapshot(machine)

    await raft.call(Reports.change)  # a node takes no second snapshot of one state
    monkeypatch.setattr(DeterministicMachine, "snapshot", held_snapshot)
    taking = asyncio.create_task(raft.snapshot())
    await begun.wait()
    try:
        yield
    finally:
        resumed.set()
    await taking


async def teach_thread_limit(raft, monkeypatch, *, cores):
    """Runs a slow query, which counts as having used this many cores if both CPU times arrive."""
    estimate = ThreadLimit.slow_query_ended

    def with_fixed_times(limit, seconds, thread_cpu, process_cpu):
        estimate(limit, 1.0, cores * (thread_cpu > 0), cores * (process_cpu > 0))

    clocks = SimpleNamespace(monotonic=time.monotonic, thread_time=time.monotonic, process_time=time.monotonic)
    monkeypatch.setattr(query_threads, "time", clocks)
    monkeypatch.setattr(ThreadLimit, "slow_query_ended", with_fixed_times)
    hold_queries()
    slow = asyncio.create_task(raft.call(Reports.report, "slow"))
    await until(lambda: STARTED)
    await asyncio.sleep(2 * query_threads._BLOCKING_WAIT_S)  # stands for work
    OPENED.set()
    await slow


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


@pytest.mark.parametrize("route", ["node", "client"])
async def test_a_query_that_waits_for_a_store_method_is_not_called_overload(tmp_path, monkeypatch, route):
    async with node_and_client(tmp_path) as (raft, client), paused(raft, monkeypatch):
        with pytest.raises(RaftTimeout) as raised:
            await (raft if route == "node" else client).within(2 * LATE_S).call(Reports.report, "late")
        assert not isinstance(raised.value, OverloadTimeout)


async def test_a_query_that_waits_for_a_slow_command_of_a_byte_store_is_not_called_overload(tmp_path):
    store = Recording()
    async with one_node(tmp_path, store) as raft:
        pause = asyncio.create_task(raft.propose(b"pause"))
        await store.paused.wait()
        try:
            async with stale_client(raft) as client:
                with pytest.raises(RaftTimeout) as raised:
                    await client.query(b"late", timeout=2 * LATE_S)
        finally:
            store.resumed.set()
        await pause
        assert not isinstance(raised.value, OverloadTimeout)


async def test_an_sql_query_that_gets_no_thread_after_a_pause_is_not_called_overload(tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.query_ticket._MAX_PAUSE_GRACE_S", TIMEOUT)
    async with one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft:
        database = kit.Database(raft)
        await database.execute("CREATE TABLE t (v)")
        raft.store._node.opened.queries._threads = ThreadTurns(0)
        raft._running.applier.scheduler.pauses.method_ran(time.monotonic() - 2 * TIMEOUT, time.monotonic())

        with pytest.raises(RaftTimeout) as raised:
            await database.query("SELECT 1", timeout=2 * LATE_S)
        assert not isinstance(raised.value, OverloadTimeout)


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_a_query_behind_a_command_that_waits_for_a_slow_query_gets_overloaded(tmp_path, monkeypatch, is_repeated):
    for name in ("_FAST_QUERY_S", "_REPEAT_WINDOW_S"):
        monkeypatch.setattr(fast_queries, name, TIMEOUT)
    async with one_node(tmp_path, Reports(), verify_interval=0, hung_program=TIMEOUT) as raft:
        await raft.call(Reports.thread if is_repeated else Reports.change)
        hold_queries()
        slow = asyncio.create_task(raft.within(None).call(Reports.report, "slow"))
        await until(lambda: STARTED)
        change = asyncio.create_task(raft.within(None).call(Reports.change))
        await until(lambda: raft._running.applier.scheduler.busy)

        # This stands for a read that was confirmed just before the command.
        monkeypatch.setattr(Readers, "_submit", confirm_immediately)
        await overloaded(lambda timeout: raft.within(timeout).call(Reports.thread))
        OPENED.set()
        await asyncio.gather(slow, change)


def confirm_immediately(readers, barrier, timeout_ms):
    barrier.submitted_at = time.monotonic()
    asyncio.get_running_loop().call_soon(barrier.set_result, b"")


async def test_a_repeated_query_passes_a_backlog_after_a_store_method(tmp_path, monkeypatch):
    for name in ("_FAST_QUERY_S", "_REPEAT_WINDOW_S"):
        monkeypatch.setattr(fast_queries, name, TIMEOUT)
    async with node_and_client(tmp_path) as (raft, client):
        await client.call(Reports.thread)
        hold_queries()
        async with paused(raft, monkeypatch):
            backlog = asyncio.gather(*(client.call(Reports.report, name) for name in "ab"))
            await until(lambda: queries_in(raft) == 2)
            repeated = asyncio.create_task(client.call(Reports.thread))
            await until(lambda: queries_in(raft) == 3)

        assert await repeated == threading.get_ident()
        OPENED.set()
        await backlog


async def test_a_queued_query_never_reads_a_store_that_has_failed(tmp_path):
    async with node_and_client(tmp_path) as (raft, _):
        hold_queries()
        running, queued = (asyncio.create_task(raft.call(Reports.report, name)) for name in "ab")
        await until(lambda: STARTED)

        applier = raft._running.applier
        applier.fault = MemoryError()
        OPENED.set()
        with pytest.raises(MachineFailed, match="failed partway"):
            await queued
        applier.fault = None
        assert (await running, STARTED) == (0, ["a"])


async def test_a_shared_query_stays_for_its_patient_caller(tmp_path, monkeypatch):
    async with node_and_client(tmp_path) as (raft, hurried), RaftServiceClient.connect(raft.addr) as patient:
        await patient.call(Reports.report, "first")
        for timeout in growing_timeouts(0.6):
            hold_queries()
            # After the pause, all three go to the thread together, and the shared query is taken back from it.
            async with paused(raft, monkeypatch):
                slow = asyncio.create_task(hurried.within(None).call(Reports.report, "slow"))
                await until(lambda: queries_in(raft) == 1)
                late = asyncio.create_task(hurried.within(timeout).call(Reports.report, "shared"))
                await until(lambda late=late: queries_in(raft) == 2 or late.done())
                shared = asyncio.create_task(patient.within(None).call(Reports.report, "shared"))
                await until(lambda late=late: queries_in(raft) == 3 or late.done())

            (outcome,) = await asyncio.gather(late, return_exceptions=True)
            OPENED.set()
            assert await asyncio.wait_for(asyncio.gather(slow, shared), TIMEOUT) == [raft.store.version] * 2
            if isinstance(outcome, OverloadTimeout):
                break


async def test_a_light_caller_passes_a_backlog_on_the_event_loop(tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.loop_queries._MAX_BATCH_QUERIES", 1)
    store = Recording()
    async with one_node(tmp_path, store) as raft, stale_client(raft) as heavy, stale_client(raft) as light:
        await asyncio.gather(heavy.query(b"first"), light.query(b"first"))
        pause = asyncio.create_task(raft.propose(b"pause"))
        await store.paused.wait()
        waiting = raft._lifecycle.host._queries._waiting
        backlog = asyncio.gather(*(heavy.query(b"slow", timeout=None) for _ in range(5)))
        await until(lambda: len(waiting) == 5)
        call = asyncio.create_task(light.query(b"light", timeout=None))
        await until(lambda: len(waiting) == 6)

        store.events.clear()
        store.resumed.set()
        await asyncio.gather(pause, backlog, call)
        assert b"light" in store.events[:2]


async def test_a_light_caller_passes_a_backlog_of_sql(tmp_path, monkeypatch):
    started = []
    answer = sql_queries.Queries._answer_alone

    def recording(queries, query, must_stop):
        started.append(query.sql)
        return answer(queries, query, must_stop)

    async with (
        one_node(tmp_path, kit.SqliteStore(tmp_path / "data.db")) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        heavy, light = kit.Database(raft), kit.Database(client)
        await light.execute("CREATE TABLE t (v)")
        monkeypatch.setattr(sql_queries.Queries, "_answer_alone", recording)
        threads = raft.store._node.opened.queries._threads = ThreadTurns(0)
        backlog = asyncio.gather(*(heavy.query(f"SELECT {number}", timeout=None) for number in range(5)))
        await until(lambda: len(threads._queue) == 5)
        call = asyncio.create_task(light.query("SELECT 'light'", timeout=None))
        await until(lambda: len(threads._queue) == 6)

        threads.release(NO_DEADLINE, 0.0)
        await asyncio.gather(backlog, call)
        assert started[1] == "SELECT 'light'"


async def test_a_light_caller_passes_a_backlog_of_short_queries(tmp_path, monkeypatch):
    monkeypatch.setattr(query_threads, "_BLOCKING_WAIT_S", TIMEOUT)
    monkeypatch.setattr(query_threads, "_MAX_BATCH_QUERIES", 1)
    async with node_and_client(tmp_path) as (raft, heavy), RaftServiceClient.connect(raft.addr) as light:
        await light.call(Reports.report, "first")
        STARTED.clear()
        async with paused(raft, monkeypatch):
            backlog = asyncio.gather(*(heavy.call(Reports.report, str(number)) for number in range(5)))
            await until(lambda: queries_in(raft) == 5)
            call = asyncio.create_task(light.call(Reports.report, "light"))
            await until(lambda: queries_in(raft) == 6)

        await asyncio.gather(backlog, call)
        assert "light" in STARTED[:2]


@pytest.mark.parametrize(
    ("cores", "delay", "threads"),
    [
        pytest.param(1, math.inf, 2, id="computing"),
        pytest.param(0, math.inf, 8, id="sleeping"),
        pytest.param(1, 0.01, 8, id="mistaken for computing"),
    ],
)
async def test_a_backlog_starts_only_the_threads_that_help(tmp_path, monkeypatch, cores, delay, threads):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 8)
    monkeypatch.setattr(thread_limit, "_MAX_DELAY_S", min(delay, 2 * TIMEOUT))
    async with node_and_client(tmp_path) as (raft, _):
        await teach_thread_limit(raft, monkeypatch, cores=cores)
        hold_queries()
        backlog = asyncio.gather(*(raft.within(None).call(Reports.report, str(number)) for number in range(20)))
        await until(lambda: len(STARTED) >= threads)

        await overloaded(lambda timeout: raft.within(timeout).call(Reports.report, "late"))
        assert len(STARTED) == threads
        OPENED.set()
        assert await backlog == [0] * 20


@pytest.mark.parametrize(("cores", "threads"), [(1, 3), (0, 6)], ids=["computing", "sleeping"])
async def test_only_a_series_of_computing_reruns_waits_for_each_other(tmp_path, monkeypatch, cores, threads):
    monkeypatch.setattr(query_threads, "_MAX_THREADS", 8)
    monkeypatch.setattr(thread_limit, "_MAX_DELAY_S", 2 * TIMEOUT)
    async with node_and_client(tmp_path) as (raft, client):
        watches = [client.watch(Reports.report, str(number)) for number in range(6)]
        await asyncio.gather(*map(anext, watches))
        await raft.call(Reports.change)
        await teach_thread_limit(raft, monkeypatch, cores=cores)
        raft._running.applier.scheduler.threads._limit.fast_rerun_ended()  # a busy machine makes every rerun slow

        hold_queries()
        results = asyncio.gather(*map(anext, watches))
        await until(lambda: len(STARTED) >= threads and queries_in(raft) == 6)
        for _ in range(3):  # calls still start, and further reruns would have started meanwhile
            await raft.call(Reports.thread)
        assert len(STARTED) == threads

        OPENED.set()
        assert await asyncio.wait_for(results, TIMEOUT) == [1] * 6


async def test_a_fast_rerun_ends_a_series_of_slow_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(query_threads, "_BLOCKING_WAIT_S", TIMEOUT)
    async with node_and_client(tmp_path) as (raft, client):
        limit = raft._running.applier.scheduler.threads._limit = ThreadLimit(8)
        limit.slow_query_ended(1.0, 1.0, 1.0)
        for _ in range(2):
            limit.rerun_is_slow(0.0)

        watch = client.watch(Reports.report, "watched")
        await anext(watch)
        await raft.call(Reports.change)
        await anext(watch)
        limit.rerun_is_slow(0.0)
        assert limit.reruns_resume_at == thread_limit._RERUN_REST_S


def test_slow_reruns_rest_so_that_calls_can_reach_the_queue():
    limit = ThreadLimit(8)
    limit.rerun_is_slow(10.0)
    assert 10.0 < limit.reruns_resume_at < 10.1
    limit.slow_rerun_ended(20.0)
    assert 20.0 < limit.reruns_resume_at < 20.1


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
    assert scheduler.pauses.explain_delay(now) == is_pause
    assert not scheduler.pauses.explain_delay(now + 1)


async def test_queries_yield_to_commands_that_they_have_delayed_until_those_are_applied(monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.scheduler._MAX_APPLIER_TURN_S", TIMEOUT)
    scheduler, retried = Scheduler(), asyncio.Future()
    scheduler.begin()
    scheduler.queries_ran(since=time.monotonic() - TIMEOUT)
    assert scheduler.postpone_queries(retried.set_result)

    await retried
    scheduler.rest()
    assert not scheduler.postpone_queries(retried.set_result)


async def test_commands_run_together_after_a_slow_query_on_the_event_loop(tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.scheduler.TURN_SECONDS", 0.0)  # every query and command fills a time slice
    store = Recording()
    async with one_node(tmp_path, store) as raft, stale_client(raft) as client:
        await client.query(b"first")
        turns = record_turns(monkeypatch)
        commands = asyncio.ensure_future(raft.propose_many([b"pause", b"next"]))
        await store.paused.wait()
        call = asyncio.create_task(client.query(b"slow"))
        await until(lambda: raft._lifecycle.host._queries._waiting)

        store.resumed.set()
        await asyncio.gather(commands, call)
        assert True in turns


async def test_commands_run_together_after_they_have_waited_for_a_thread(tmp_path, monkeypatch):
    monkeypatch.setattr("raftify_ffi._apply.scheduler.TURN_SECONDS", 0.0)
    async with one_node(tmp_path, Reports(), verify_interval=0, hung_program=TIMEOUT) as raft:
        hold_queries()
        slow = asyncio.create_task(raft.call(Reports.report, "slow"))
        await until(lambda: STARTED)
        change = asyncio.create_task(raft.call(Reports.change))
        await until(lambda: raft._running.applier.scheduler.busy)

        turns = record_turns(monkeypatch)
        OPENED.set()
        await asyncio.gather(slow, change)
        assert True in turns


def record_turns(monkeypatch):
    """Returns a list that tells, for each report of slow queries, whether the applier then got a turn."""
    turns = []
    queries_ran = Scheduler.queries_ran

    def recording(scheduler, since):
        queries_ran(scheduler, since)
        turns.append(scheduler._applier_turn_ends > since)

    monkeypatch.setattr(Scheduler, "queries_ran", recording)
    return turns


@pytest.mark.parametrize("store", [Reports, Recording])
async def test_no_slow_query_starts_in_the_turn_of_commands(tmp_path, store):
    async with one_node(tmp_path, store(), verify_interval=0) as raft:

        def ask(timeout):
            if store is Reports:
                return raft.within(timeout).call(Reports.thread)
            return raft.query(b"slow", timeout=timeout)

        await ask(None)
        scheduler = raft._running.applier.scheduler
        scheduler.rest = lambda: None
        scheduler._applier_turn_ends = math.inf
        await overloaded(ask)

        scheduler._applier_turn_ends = 0.0
        await ask(None)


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
def test_cpu_times_tell_how_many_threads_help(thread_cpu, process_cpu, threads):
    limit = ThreadLimit(8)
    limit.slow_query_ended(1.0, thread_cpu, process_cpu)
    assert limit.useful_threads == threads
