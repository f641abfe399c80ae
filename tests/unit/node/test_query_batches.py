"""The typed queries of a node's own process run in batches, but each keeps its own outcome."""

import asyncio
import decimal
import threading

import pytest

from raftify_ffi import ApplyError, Closed, RaftTimeout, Replicated, query
from raftify_ffi._apply import fast_queries, query_threads
from raftify_ffi._deterministic.machine import DeterministicMachine
from raftify_ffi._ffi.node import NativeNode
from support.harness import one_node
from support.node.slow_queries import Purse
from support.node.slow_queries import gate as gate
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT


class Calculator(Replicated):
    @query
    def inverse(self, number: int) -> float:
        return 1 / number

    @query
    def swap_precision(self, digits: int) -> int:
        before = decimal.getcontext().prec
        decimal.getcontext().prec = digits
        return before

    @query
    def interrupted_on_the_loop(self) -> int:
        if threading.current_thread() is threading.main_thread():
            raise KeyboardInterrupt
        return 1


class Wallet(Replicated):
    small: Purse
    large: Purse

    def __init__(self) -> None:
        self.small = Purse()
        self.large = Purse()


def record_calls(monkeypatch, owner, name):
    calls = []
    method = getattr(owner, name)

    def recording(*arguments, **named):
        calls.append(arguments)
        return method(*arguments, **named)

    monkeypatch.setattr(owner, name, recording)
    return calls


async def test_concurrent_queries_share_a_barrier_and_their_trips_to_the_thread(tmp_path, monkeypatch):
    monkeypatch.setattr(query_threads, "_BLOCKING_WAIT_S", TIMEOUT)
    async with one_node(tmp_path, Purse()) as raft:
        await raft.call(Purse.put, 0)
        await asyncio.gather(*(raft.read() for _ in range(5)))  # the next read does not look sequential
        barriers = record_calls(monkeypatch, NativeNode, "read")
        trips = record_calls(monkeypatch, query_threads._Thread, "begin")
        timers = record_calls(monkeypatch, asyncio.get_running_loop(), "call_later")

        results = await asyncio.gather(*(raft.within(1000).call(Purse.plus, number) for number in range(1000)))

        assert results == list(range(1, 1001))
        assert len([timeout_ms for _, _, timeout_ms in barriers if timeout_ms == 1_000_000]) <= 2
        assert len(trips) <= 5
        assert len([delay for delay, *_ in timers if 800 < delay <= 1000]) <= 3  # the batches' and the queue's


async def test_an_error_or_a_cancellation_affects_only_its_own_query(tmp_path):
    async with one_node(tmp_path, Calculator()) as raft:
        await raft.call(Calculator.inverse, 1)
        calls = [asyncio.create_task(raft.call(Calculator.inverse, number)) for number in (1, 2, 0, 4)]
        await asyncio.sleep(0)
        calls[1].cancel()

        first, cancelled, failed, last = await asyncio.gather(*calls, return_exceptions=True)
        assert (first, type(cancelled), type(failed), last) == (1, asyncio.CancelledError, ApplyError, 0.25)


async def test_queries_of_a_batch_do_not_share_their_decimal_context(tmp_path):
    async with one_node(tmp_path, Calculator()) as raft:
        for _ in range(3):  # repeated queries run on the event loop
            seen = await asyncio.gather(*(raft.call(Calculator.swap_precision, digits) for digits in range(1, 9)))
            assert seen == [decimal.getcontext().prec] * 8


async def test_a_query_that_was_fast_on_one_part_does_not_block_the_loop_for_another(tmp_path, monkeypatch):
    for name in ("_FAST_QUERY_S", "_REPEAT_WINDOW_S"):
        monkeypatch.setattr(fast_queries, name, TIMEOUT)

    async with one_node(tmp_path, Wallet()) as raft:
        threads = [await raft.at(part).call(Purse.thread) for part in ("small", "small", "large")]
        assert [thread == threading.get_ident() for thread in threads] == [False, True, False]


async def test_a_deadline_ends_only_the_unfinished_queries_that_have_it(tmp_path, gate):
    async with one_node(tmp_path, Purse()) as raft:
        await raft.call(Purse.put, 0)
        patient = asyncio.create_task(raft.within(None).call(Purse.slow))

        async def call_together(timeout):
            calls = raft.within(timeout)
            slow, quick = await asyncio.gather(calls.call(Purse.slow), calls.call(Purse.count), return_exceptions=True)
            if isinstance(quick, RaftTimeout):
                raise quick  # the machine is too busy for this deadline
            assert quick == 1
            raise slow

        await times_out(call_together, RaftTimeout, "Purse.slow did not finish")
        gate.opened.set()
        assert await patient == [1, 1]


async def test_a_query_that_waits_for_the_store_times_out_as_retryable(tmp_path, monkeypatch):
    begun = asyncio.Event()
    release = asyncio.Event()
    snapshot = DeterministicMachine.snapshot

    async def held_snapshot(machine):
        begun.set()
        await release.wait()
        return await snapshot(machine)

    monkeypatch.setattr(DeterministicMachine, "snapshot", held_snapshot)
    async with one_node(tmp_path, Purse(), verify_interval=0) as raft:
        await raft.call(Purse.put, 0)
        taking = asyncio.create_task(raft.snapshot())
        await begun.wait()
        patient = asyncio.create_task(raft.call(Purse.count))

        error = await times_out(lambda timeout: raft.within(timeout).call(Purse.count), RaftTimeout, "a later apply")
        release.set()
        assert error.retryable
        assert await patient == 1
        await taking


async def test_each_query_of_a_closed_node_gets_its_own_error(tmp_path):
    async with one_node(tmp_path, Purse()) as raft:
        await raft.call(Purse.count)
    errors = await asyncio.gather(*(raft.call(Purse.count) for _ in range(3)), return_exceptions=True)
    assert [type(error) for error in errors] == [Closed] * 3
    assert len(set(map(id, errors))) == 3


def test_ctrl_c_during_a_batch_reaches_the_program_and_loses_no_query(tmp_path, monkeypatch):
    for name in ("_FAST_QUERY_S", "_REPEAT_WINDOW_S"):
        monkeypatch.setattr(fast_queries, name, TIMEOUT)
    monkeypatch.setattr(query_threads, "_BLOCKING_WAIT_S", TIMEOUT)

    async def main():
        async with one_node(tmp_path, Calculator()) as raft:
            for _ in range(2):  # repeated queries run on the event loop
                calls = [raft.call(Calculator.inverse, number) for number in (1, 2, 4)]
                calls.insert(2, raft.call(Calculator.interrupted_on_the_loop))
                assert await asyncio.gather(*calls) == [1, 0.5, 1, 0.25]

    loop = asyncio.new_event_loop()
    try:
        task = loop.create_task(main())
        with pytest.raises(KeyboardInterrupt):
            loop.run_until_complete(task)
        loop.run_until_complete(task)
    finally:
        loop.close()
