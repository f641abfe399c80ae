"""Queries that take long, or never end. Their callers get an error that says what to do, and everybody else is
served. Each query here runs until the test lets it go. How long it takes does not follow from its arguments, as it
should, so none is asked twice with the same ones where it may have been quick."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from cluster import leader_of, nodes_in_one_loop, one_node
from deadlines import times_out
from polling import until

from raftify_ffi import (
    Closed,
    Raft,
    RaftServiceClient,
    RaftTimeout,
    Refused,
    Replicated,
    command,
    connect_blocking,
    query,
)
from raftify_ffi._apply import query_threads
from raftify_ffi._apply.query_threads import SLOW_QUERY_ADVICE

PATIENCE = 60.0


class Gate:
    """Holds the queries up."""

    def __init__(self) -> None:
        self.begun = threading.Semaphore(0)
        self.opened = threading.Event()

    def pass_through(self) -> None:
        self.begun.release()
        assert self.opened.wait(PATIENCE)

    async def wait_for(self, count: int = 1) -> None:
        """Waits until so many more queries have begun."""
        for _ in range(count):
            assert await asyncio.to_thread(self.begun.acquire, True, PATIENCE)


GATE = Gate()


@pytest.fixture(autouse=True)
def gate() -> Iterator[Gate]:
    global GATE
    GATE = Gate()
    yield GATE
    GATE.opened.set()


class Purse(Replicated):
    coins: list[int]

    def __init__(self) -> None:
        self.coins = []

    @command
    def put(self, coin: int) -> int:
        self.coins.append(coin)
        return len(self.coins)

    @query
    def count(self) -> int:
        return len(self.coins)

    @query
    def plus(self, number: int) -> int:
        return len(self.coins) + number

    @query
    def thread(self) -> int:
        return threading.get_ident()

    @query
    def slow(self, number: int = 0) -> list[int]:
        before = len(self.coins)
        GATE.pass_through()
        return [before, len(self.coins)]


@asynccontextmanager
async def clients_of(rafts: list[Raft[Any]]) -> AsyncIterator[list[RaftServiceClient]]:
    """Connects a client to each node. It knows the others, too."""
    addrs = [raft.addr for raft in rafts]
    clients = [RaftServiceClient.connect(*addrs[at:], *addrs[:at]) for at in range(len(addrs))]
    yield clients
    for client in clients:
        await client.close()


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

        local = f"^Purse.slow.* (has not replied|did not finish).*; {SLOW_QUERY_ADVICE}$"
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


async def test_nobody_else_is_held_up_by_a_query_that_takes_long(
    tmp_path: Path, gate: Gate, caplog: pytest.LogCaptureFixture
) -> None:
    async with nodes_in_one_loop(tmp_path, 3, Purse, hung_program=0.5) as rafts, clients_of(rafts) as clients:
        leader = await leader_of(rafts)
        term = leader.status.term
        await leader.call(Purse.put, 0)
        slow = [asyncio.create_task(client.within(PATIENCE).call(Purse.slow)) for client in clients]
        await gate.wait_for()
        done = 1
        for raft, client in zip(rafts, clients, strict=True):
            for caller in (raft, client):
                done += 1
                assert await caller.within(PATIENCE).call(Purse.put, done) == done
                assert await caller.within(PATIENCE).call(Purse.count) == done
        for task in slow:
            with pytest.raises(
                Refused, match=f"Purse.slow was abandoned, because it blocked commands .*; {SLOW_QUERY_ADVICE}"
            ) as told:
                await task
            assert (told.value.code, told.value.committed, told.value.retryable) == ("raftify.given_up", False, False)
        assert "commands waited 0.5 s for the query Purse.slow" in caplog.text
        assert (leader.status.role, leader.status.term) == ("leader", term), "the leader stays"
        gate.opened.set()
        for raft in rafts:
            assert await raft.read(lambda purse: purse.coins, timeout=PATIENCE) == [0, *range(2, done + 1)]


async def test_a_query_holds_up_the_event_loop_no_more_than_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, seconds in (("_FAST_QUERY_S", PATIENCE), ("_REPEAT_WINDOW_S", PATIENCE), ("_LOOP_STALL_S", 0.0)):
        monkeypatch.setattr(query_threads, name, seconds)
    async with one_node(tmp_path, Purse()) as raft, RaftServiceClient.connect(raft.addr) as client:
        for caller in (raft, client):
            places = [await caller.call(Purse.thread) for _ in range(5)]
            held = [place == threading.get_ident() for place in places]
            assert held == [False, True, False, False, False]


async def test_a_query_sees_one_state_however_long_it_takes(tmp_path: Path, gate: Gate) -> None:
    async with one_node(tmp_path, Purse(), hung_program=PATIENCE) as raft:
        await raft.call(Purse.put, 1)
        async with RaftServiceClient.connect(raft.addr) as client:
            for caller in (raft, client):
                slow = asyncio.create_task(caller.within(PATIENCE).call(Purse.slow))
                await gate.wait_for()
                before = raft.store.count()
                puts = [asyncio.create_task(raft.within(PATIENCE).call(Purse.put, coin)) for coin in range(20)]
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
            asks = caller.within(PATIENCE)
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
        calls = client.within(PATIENCE)
        await calls.call(Purse.put, 1)
        async with RaftServiceClient.connect(raft.addr) as leaving:
            first = asyncio.create_task(leaving.within(PATIENCE).call(Purse.slow))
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
            slow = asyncio.create_task(raft.within(PATIENCE).call(Purse.slow, number))
            await gate.wait_for()
            await raft.within(PATIENCE).call(Purse.put, number)
            with pytest.raises(Refused, match="was abandoned"):
                await slow
        with pytest.raises(Refused, match="because 8 abandoned queries are still running; use another node"):
            await raft.within(PATIENCE).call(Purse.slow, 8)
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
    async with one_node(tmp_path, Purse(), hung_program=PATIENCE) as raft:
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
