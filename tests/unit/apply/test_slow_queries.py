"""Queries that take long, or never end. Their callers get an error that says what to do, and everybody else is
served. Each query here runs until the test lets it go. How long it takes does not follow from its arguments, as it
should, so none is asked twice with the same ones where it may have been quick."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    Closed,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    connect_blocking,
)
from raftify_ffi._apply import fast_queries, query_threads
from raftify_ffi._apply.decimal_context import DecimalContext
from raftify_ffi._apply.fast_queries import FastQueries
from raftify_ffi._apply.query import GivenUp, Query, QueryEnvironment
from raftify_ffi._apply.query_ticket import SLOW_QUERY_ADVICE
from support.harness import one_node
from support.node.slow_queries import Gate, Purse
from support.node.slow_queries import gate as gate
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT, until


async def test_a_query_that_takes_too_long_is_an_error_at_its_caller_that_says_what_to_do(
    tmp_path: Path, gate: Gate
) -> None:
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await raft.call(Purse.put, 1)

        def blocking(timeout: float) -> None:
            with connect_blocking(raft.addr) as blocks:
                blocks.within(timeout).call(Purse.slow)

        async def elsewhere(timeout: float) -> None:
            await raft.within(timeout).call(Purse.slow)

        local = f"^Purse.slow.* (has not replied|did not finish).*; {SLOW_QUERY_ADVICE}(, or give it more time .*)?$"
        remote = f"{local}|^Purse.slow.*: no reply within"  # the node's reason may miss a client's deadline
        calls: list[tuple[Callable[[float], Awaitable[Any]], str]] = [
            (lambda timeout: raft.within(timeout).call(Purse.slow), local),
            (lambda timeout: client.within(timeout).call(Purse.slow), remote),
            (lambda timeout: asyncio.to_thread(blocking, timeout), remote),
            (lambda timeout: asyncio.to_thread(asyncio.run, elsewhere(timeout)), local),
        ]
        for call, message in calls:
            assert (await times_out(call, RaftTimeout, message, first=0.5)).committed is False
            # Each of them still runs, and the node serves the others.
            assert await client.call(Purse.count) == await raft.call(Purse.count) == 1


async def test_a_query_holds_up_the_event_loop_no_more_than_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, seconds in (("_FAST_QUERY_S", TIMEOUT), ("_REPEAT_WINDOW_S", TIMEOUT), ("_LOOP_STALL_S", 0.0)):
        monkeypatch.setattr(fast_queries, name, seconds)
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            places = [await caller.call(Purse.thread) for _ in range(5)]
            held = [place == threading.get_ident() for place in places]
            assert held == [False, True, False, False, False]


async def test_a_query_sees_one_state_however_long_it_takes(tmp_path: Path, gate: Gate) -> None:
    async with one_node(tmp_path, Purse(), verify_interval=0) as raft:
        await raft.call(Purse.put, 1)
        async with RaftServiceClient.connect(raft.addr) as client:
            for caller in (raft, client):
                slow = asyncio.create_task(caller.within(TIMEOUT).call(Purse.slow))
                await gate.wait_for()
                before = raft.store.count()
                puts = [asyncio.create_task(raft.within(TIMEOUT).call(Purse.put, coin)) for coin in range(20)]
                await raft.wait_for(leader=True)
                await until(lambda: raft.status.commit_index != raft.status.applied_index)
                gate.opened.set()
                assert await slow == [before, before]
                assert await asyncio.gather(*puts) == list(range(before + 1, before + 21))
                gate.opened.clear()


async def test_queries_that_are_asked_together_do_not_wait_for_a_long_one_among_them(
    tmp_path: Path, gate: Gate
) -> None:
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            asks = caller.within(TIMEOUT)
            for turn in range(3):  # the first ones go one by one, and the next together
                together = [asyncio.create_task(asks.call(Purse.plus, number)) for number in range(100)]
                slow = asyncio.create_task(asks.call(Purse.slow, turn))
                together += [asyncio.create_task(asks.call(Purse.plus, number)) for number in range(100, 200)]
                assert await asyncio.gather(*together) == list(range(200))
                await gate.wait_for()
                assert not slow.done()
                gate.opened.set()
                assert await slow == [0, 0]
                gate.opened.clear()


async def test_equal_queries_of_clients_share_one_run_even_if_the_first_caller_leaves(
    tmp_path: Path, gate: Gate
) -> None:
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        calls = client.within(TIMEOUT)
        await calls.call(Purse.put, 1)
        async with RaftServiceClient.connect(raft.addr) as leaving:
            first = asyncio.create_task(leaving.within(TIMEOUT).call(Purse.slow))
            await gate.wait_for()
            others = asyncio.gather(*(calls.call(Purse.slow) for _ in range(20)))
            for _ in range(2):  # the second one is certainly sent after the others
                assert await calls.call(Purse.count) == 1
            first.cancel()
        assert await calls.call(Purse.count) == 1
        gate.opened.set()
        assert await others == [[1, 1]] * 20
        assert not gate.begun.acquire(blocking=False)
        await calls.call(Purse.put, 1)
        assert await calls.call(Purse.slow) == [2, 2]


async def test_queries_that_never_end_are_no_more_than_a_few(tmp_path: Path, gate: Gate) -> None:
    async with one_node(tmp_path, Purse(), hung_program=0.1) as raft:
        for number in range(8):
            slow = asyncio.create_task(raft.within(TIMEOUT).call(Purse.slow, number))
            await gate.wait_for()
            await raft.within(TIMEOUT).call(Purse.put, number)
            with pytest.raises(Refused, match="was abandoned"):
                await slow
        with pytest.raises(Refused, match="because 8 abandoned queries are still running; use another node"):
            await raft.within(TIMEOUT).call(Purse.slow, 8)
        assert await raft.call(Purse.put, 8) == 9, "commands go on"
        gate.opened.set()
        while True:
            try:
                assert await raft.call(Purse.slow, 9) == [9, 9]
                break
            except Refused:
                await asyncio.sleep(0.01)


@pytest.mark.parametrize("blocks_a_command", [False, True])
async def test_a_node_is_closed_while_its_queries_run(tmp_path: Path, gate: Gate, blocks_a_command: bool) -> None:
    async with one_node(tmp_path, Purse(), verify_interval=0) as raft:
        slow = asyncio.create_task(raft.within(None).call(Purse.slow))
        await gate.wait_for()
        if blocks_a_command:
            committed = raft.status.commit_index
            put = asyncio.create_task(raft.call(Purse.put, 1))
            await until(lambda: raft.status.commit_index != committed)
    with pytest.raises(Closed):
        await slow
    if blocks_a_command:
        with suppress(Closed):
            assert await put == 1


async def test_queries_are_answered_where_the_system_starts_no_more_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left(*_: object, **__: object) -> None:
        raise RuntimeError("can't start new thread")

    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        await client.status()
        monkeypatch.setattr(query_threads, "start_daemon", none_left)
        for caller in (raft, client):
            assert await asyncio.gather(*(caller.call(Purse.plus, number) for number in range(9))) == list(range(9))


async def test_a_query_that_fails_quickly_does_not_count_as_fast() -> None:
    def work(*_: object) -> bytes:
        raise GivenUp

    def new_query() -> Query:
        return Query(work, "", b"", b"data", QueryEnvironment(DecimalContext()), asyncio.Future(), Context())

    fast_queries, failed = FastQueries(), new_query()
    fast_queries.split([failed], 0.0)
    failed.run_on_thread()
    failed.seconds = 0.0
    fast_queries.record([failed])
    assert fast_queries.split([again := new_query()], failed.begun) == ([], [again])
