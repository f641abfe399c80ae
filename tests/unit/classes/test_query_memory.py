"""Reads of whole collections are priced before they run, and large values are not copied needlessly."""

import asyncio
import gc
import threading
import tracemalloc
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused, Replicated, command, query
from raftify_ffi._apply.decimal_context import DecimalContext
from raftify_ffi._apply.query import Query, QueryEnvironment
from raftify_ffi._apply.query_threads import QueryThreads
from raftify_ffi._apply.scheduler import Scheduler
from raftify_ffi._capacity import admission
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._ffi.logs import NodeLog
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi._model.prepare import PrepareBatch, Proposal
from raftify_ffi._model.store import placed
from raftify_ffi.kit import Dicts, Leases, Queues, Sets
from support.polling import until

MIB = 1 << 20
BEGUN, RELEASED = threading.Event(), threading.Event()


class Shop(Replicated):
    dicts: Dicts
    sets: Sets
    queues: Queues
    leases: Leases

    def __init__(self) -> None:
        self.dicts, self.sets, self.queues, self.leases = Dicts(), Sets(), Queues(), Leases()

    @command
    def fill(self) -> None:
        self.dicts.write("d", {"a": b"a" * MIB, "b": b"b" * MIB}, {}, {})
        self.sets.add("s", [b"%09d" % number * 5000 for number in range(50)])
        self.queues.every("t", 60.0, "q", b"t" * 2 * MIB)
        self.queues.put("q", b"j" * 2 * MIB, attempts=1)
        job = self.queues.take("q", "worker", 60.0)
        self.queues.fail("q", job.number, job.token, "it failed")
        self.leases.claim("group/g", "owner", 60.0, value="v" * 2 * MIB)

    @command
    def count(self) -> int:
        return len(self.dicts.contents("d").items)

    @query
    def slow_count(self) -> int:
        count = len(self.dicts.contents("d").items) + len(self.sets.contents("s"))
        BEGUN.set()
        assert RELEASED.wait(60)
        return count


def call(cls: str, method: str, /, **arguments: Any) -> bytes:
    return msgpack.encode([cls, 1, method, arguments, *([] if cls == "Shop" else [[cls.lower()]])])


def apply(machine: DeterministicMachine, entry: bytes) -> Any:
    return msgpack.decode(machine.apply(entry, placed(1, False, NEWEST_FORMAT)(machine.index + 1, 1, 0.0)))


@pytest.fixture
def machine() -> DeterministicMachine:
    machine = DeterministicMachine(Shop())
    machine.use_plan(NodePlan(MemoryPlan(256 * MIB)))
    machine.apply(machine.bootstrap.entry, placed(1, False, NEWEST_FORMAT)(1, 1, 0.0))
    apply(machine, call("Shop", "fill"))
    return machine


@pytest.fixture
def no_collections() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


def test_a_node_rejects_reads_that_it_cannot_afford_except_in_commands(machine: DeterministicMachine) -> None:
    reads = [
        call("Dicts", "contents", name="d"),
        call("Dicts", "all_data", name="d"),
        call("Sets", "contents", name="s"),
        call("Queues", "dead_letters", queue="q", most=10),
        call("Queues", "all_timers"),
        call("Leases", "holders", name="group/g"),
        call("Leases", "members", name="group/g"),
        call("Leases", "claimants", name="", most=10),
        call("Leases", "claimant_page", name="group/g", offset=0, limit=10),
    ]
    assert all(len(machine.query(read)) > 2 * MIB for read in reads)
    machine.work.limit = 5_000_000
    for read in reads:
        with pytest.raises(Refused, match="but the limit is 5,000,000") as caught:
            machine.query(read)
        assert caught.value.code == "raftify.too_large"
    assert apply(machine, call("Shop", "count")) == 2


def test_a_query_whose_arguments_would_not_fit_is_rejected_before_they_are_decoded(
    machine: DeterministicMachine,
) -> None:
    with pytest.raises(Refused, match=r"one call to Dicts.find needs about .* the limit is 67,108,864"):
        machine.query(call("Dicts", "find", name="d", keys=[[]] * 500_000))
    assert msgpack.decode(machine.query(call("Dicts", "find", name="d", keys=["k" * 1000] * 1000))) == [None] * 1000


@contextmanager
def large_read(machine: DeterministicMachine) -> Iterator[Callable[[], None]]:
    """Keeps a query with a large result running on a thread, and yields the function that lets it finish."""
    BEGUN.clear()
    RELEASED.clear()
    with ThreadPoolExecutor() as threads:
        read = threads.submit(machine.query, call("Shop", "slow_count"), lambda: None)
        try:
            assert BEGUN.wait(60)
            yield RELEASED.set
        finally:
            RELEASED.set()
        assert msgpack.decode(read.result()) == 52


def test_a_large_command_and_a_large_result_do_not_add_up(machine: DeterministicMachine) -> None:
    writes = [
        call("Dicts", "write", name="d", values={"a": bytes(size)}, versions={}, ttls={}) for size in (11 * MIB, MIB)
    ]
    batch = PrepareBatch([Proposal(write, None) for write in writes], 0.0, 1, NEWEST_FORMAT, False, 0, lambda: None)
    with large_read(machine):
        assert 8 * MIB < machine.work.used < 12 * MIB
        large, small = machine.judge(batch, machine.frees_space)
        assert (large.code, small) == ("raftify.low_memory", writes[1])
        assert len(machine.query(call("Dicts", "get", name="d", key="a"))) > MIB  # on the event loop, it does not wait
    assert (machine.work.used, machine.judge(batch, machine.frees_space)) == (0, writes)


async def test_a_snapshot_is_installed_once_an_abandoned_query_has_freed_its_result(
    machine: DeterministicMachine,
) -> None:
    snapshot, used = [piece async for piece in await machine.snapshot()], []

    async def chunks() -> AsyncIterator[bytes]:
        used.append(machine.work.used)
        for piece in snapshot:
            yield piece

    with large_read(machine) as finish:
        install = asyncio.ensure_future(machine.restore_chunks(chunks()))
        await asyncio.sleep(0)
        assert used == []
        finish()
        await install
    assert (used, machine.work.used) == ([64 * MIB], 0)


async def test_a_query_that_never_ends_does_not_block_a_snapshot(
    machine: DeterministicMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "_MAX_INSTALL_WAIT_S", 0)
    with large_read(machine):
        async with machine.work.install():
            pass
        assert machine.work.used > 0


def test_large_results_are_built_one_at_a_time(machine: DeterministicMachine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "_MAX_QUERY_WAIT_S", 0)
    with large_read(machine):
        assert msgpack.decode(machine.query(call("Sets", "contents", name="small"), lambda: None)) == []
        with pytest.raises(Refused, match="has waited for other large reads"):
            machine.query(call("Sets", "contents", name="s"), lambda: None)
    assert len(msgpack.decode(machine.query(call("Sets", "contents", name="s"), lambda: None))) == 50


def test_overwriting_a_value_makes_three_copies_of_it(machine: DeterministicMachine) -> None:
    entry = call("Dicts", "write", name="d", values={"a": b"c" * MIB}, versions={}, ttls={})
    tracemalloc.start()
    try:
        apply(machine, entry)
        assert tracemalloc.get_traced_memory()[1] < 3.5 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.usefixtures("no_collections")
async def test_an_abandoned_query_frees_its_result() -> None:
    results = weakref.WeakSet[threading.Event]()

    def work(_: bytes, ended: Any, frozen: None) -> None:
        results.add(result := threading.Event())
        ended()
        del result

    abandoned = Query(work, "", b"", b"", QueryEnvironment(DecimalContext()), asyncio.Future(), Context())
    assert abandoned.give_up()
    abandoned.run_on_thread()
    assert (abandoned.has_ended, len(results)) == (True, 0)


def test_a_rejection_does_not_refer_to_its_batch(machine: DeterministicMachine) -> None:
    entry = call("Sets", "add", name="s", members=[b""] * 300_000)
    batch = PrepareBatch([Proposal(entry, None)], 0.0, 1, NEWEST_FORMAT, False, 0, lambda: None)
    (verdict,) = machine.judge(batch, machine.frees_space)
    assert (verdict.code, verdict.__traceback__) == ("too_many", None)


async def test_queries_wait_without_a_thread_while_a_large_result_is_encoded() -> None:
    threads = QueryThreads(60, Scheduler(), DecimalContext(), lambda: None, lambda error: error, NodeLog(1))
    finish, used = threading.Event(), []

    def work(_: bytes, ended: Any, frozen: None) -> bytes:
        ended()
        used.append(threading.get_ident())
        assert finish.wait(60)
        return bytes(2 * MIB)

    first, *others = queries = [
        Query(work, "", b"", b"%d" % number, threads.environment, asyncio.Future(), Context()) for number in range(8)
    ]
    threads.run([first])
    await until(lambda: used)
    threads.run(others)
    await until(lambda: not threads._is_due)
    assert (len(used), len(threads._threads)) == (1, 1)
    finish.set()
    assert await asyncio.gather(*(query.future for query in queries)) == [bytes(2 * MIB)] * 8
    threads.stop()
    threads.end_threads()
