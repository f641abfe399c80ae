"""The memory pool that a node's SQL connections and results share."""

import asyncio
import contextlib
import os
import pickle
import threading
import tracemalloc
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import InvalidConfig, Refused
from raftify_ffi._apply.query_ticket import NO_DEADLINE
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._sql.commands import write_command, write_query, write_session_query
from raftify_ffi._sql.errors import NODE_BUSY
from raftify_ffi._sql.format import ID_BYTES, Fetch, RequestHeader, read_indexed_rows, split_batch, write_fetch
from raftify_ffi._sql.node import backlog
from raftify_ffi._sql.node.thread_turns import ThreadTurns
from raftify_ffi.kit import SqliteStore
from support.polling import TIMEOUT, until
from support.sql.native_sql import native_sql
from support.sql.store_driver import Alone, opened

MIB = 1 << 20
POOL = 32 * MIB
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"


class Pauses:
    """The SQL function `pause(name)`, which blocks until the test resumes it."""

    def __init__(self) -> None:
        self.reached: set[str] = set()
        self._resumed: dict[str, threading.Event] = {}

    def resume(self, name: str) -> None:
        self._resumed.setdefault(name, threading.Event()).set()

    def pause(self, name: str) -> int:
        self.reached.add(name)
        return self._resumed.setdefault(name, threading.Event()).wait(TIMEOUT)

    def define(self, connection: Any) -> None:
        connection.create_function("pause", 1, self.pause)
        connection.create_function("count_of", -1, lambda *values: len(values))
        assert connection.execute("SELECT length(randomblob(4e6))").fetchone(), "on_connect must not wait for the pool"


class Node:
    def __init__(self, db: Alone, pauses: Pauses) -> None:
        self.db, self.pauses = db, pauses

    @property
    def used(self) -> int:
        return self.db.methods.pool_usage().used

    def ask(self, sql: str, *parameters: Any, seconds: float = TIMEOUT) -> asyncio.Task[bytes]:
        return asyncio.ensure_future(self.db.methods.query(write_query(sql, parameters, seconds)))

    async def holding(self, name: str, size_mb: int) -> asyncio.Task[bytes]:
        query = self.ask("SELECT min(randomblob(?), pause(?))", size_mb * MIB, name)
        await until(lambda: name in self.pauses.reached)
        return query


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    pauses = Pauses()
    async with opened(tmp_path / "data.db", max_pool_memory=POOL, idle_timeout=TIMEOUT, on_connect=pauses.define) as db:
        await db.run("CREATE TABLE t (v)")
        yield Node(db, pauses)


def full_pool() -> Any:
    return pytest.raises(Refused, match=f"max_pool_memory={POOL}")


async def test_a_new_query_waits_for_a_full_pool_while_small_calls_and_applying_go_on(node: Node) -> None:
    first = await node.holding("first", 20)
    waiting, cancelled = (node.ask("SELECT length(randomblob(1e7))") for _ in range(2))
    with pytest.raises(Refused, match="deadline"):
        await node.ask("SELECT length(randomblob(1e7))", seconds=0.05)
    cancelled.cancel()
    assert await node.db.run("INSERT INTO t VALUES (zeroblob(1e5))") == [[]]
    assert await node.db.ask("SELECT count(*) FROM t") == [(1,)]
    assert not waiting.done() and 20 * MIB < node.used <= POOL
    node.pauses.resume("first")
    await asyncio.gather(first, waiting)
    await until(lambda: node.used < 2 * MIB)


async def test_the_largest_query_fails_if_a_running_one_needs_more(node: Node) -> None:
    largest, smaller = await node.holding("largest", 17), await node.holding("smaller", 0)
    growing = asyncio.ensure_future(node.db.run("SELECT min(randomblob(4e6), randomblob(4e6), randomblob(4e6), 1)"))
    await until(lambda: node.db.methods.pool_usage().waiting)
    for name in ("largest", "smaller"):
        node.pauses.resume(name)
    with full_pool():
        await largest
    assert await growing == [[(1,)]] and await smaller


@pytest.mark.parametrize(
    "sql",
    [
        pytest.param(f"{NUMBERS.format(20)} SELECT zeroblob(1e6) FROM n", id="a result"),
        pytest.param("SELECT length(randomblob(4e7))", id="a value"),
        pytest.param(f"SELECT 1 IN ({'1,' * 500_000}1)", id="a long text"),
        pytest.param(f"SELECT count_of({', '.join('v' * 30)}) FROM (SELECT randomblob(1e6) v LIMIT 1)", id="arguments"),
    ],
)
async def test_a_query_that_is_larger_than_the_pool_fails_and_gives_everything_back(node: Node, sql: str) -> None:
    with full_pool():
        await node.ask(sql)
    assert node.used < MIB


async def test_a_result_stays_charged_until_the_event_loop_has_it(node: Node) -> None:
    reader = node.db.methods.opened.file.database.reader()
    with contextlib.closing(reader):
        reader.query("SELECT zeroblob(5e6)", ())
        assert node.used > 10_000_000
        reader.delivered()
        assert node.used < MIB
    await node.ask("SELECT zeroblob(5e6)")
    await node.db.run("SELECT zeroblob(3e6)")
    assert node.used < MIB


async def test_the_caches_of_read_transactions_give_way_and_their_snapshots_stay(node: Node) -> None:
    async def read(number: int, index: int | None) -> int:
        id = number.to_bytes(ID_BYTES, "big")
        query = write_session_query(id, "SELECT count(v || '') FROM t", (), TIMEOUT, True, index, 0)
        rows, index = read_indexed_rows(await node.db.methods.query(query))
        assert rows == [(500,)] and node.used <= POOL
        return index

    await node.db.run(f"{NUMBERS.format(500)} INSERT INTO t SELECT zeroblob(4000) FROM n")
    indexes = [await read(number, None) for number in range(24)]
    await node.db.run("DELETE FROM t")
    await node.ask("SELECT length(randomblob(2e7))")
    for number, index in enumerate(indexes):
        await read(number, index)


async def test_a_paused_cursor_is_charged_and_can_be_the_largest(node: Node) -> None:
    id, header = bytes(ID_BYTES), RequestHeader(MIB)
    sql = f"{NUMBERS.format(9)} SELECT zeroblob(6e5) FROM n WHERE (SELECT min(randomblob(18e6), 1))"
    after, _ = split_batch(await node.db.methods.query(write_session_query(id, sql, (), TIMEOUT, header=header)))
    assert after is not None and node.used > 18e6
    assert await node.db.run("SELECT min(randomblob(4e6), randomblob(4e6), randomblob(4e6), 1)") == [[(1,)]]
    assert node.used < MIB
    with full_pool():
        await node.db.methods.query(write_fetch(Fetch(id, TIMEOUT, RequestHeader(MIB, after))))


def test_the_temporary_files_of_a_write_share_their_memory(tmp_path: Path) -> None:
    table = f"({NUMBERS.format(1200)} SELECT zeroblob(3900) FROM n)"
    with native_sql(tmp_path) as db:
        db.writer.create_function("spilled", 0, lambda: db.database.disk_usage().temporary_bytes)
        for names, spills in (("a", False), ("abc", True)):
            tables = ", ".join(f"{name} AS MATERIALIZED {table}" for name in names)
            assert db.write(f"WITH {tables} SELECT spilled() > 0 FROM {', '.join(names)} LIMIT 1") == [[(spills,)]]


async def test_requests_do_not_expand_in_python(node: Node) -> None:
    query, command = msgpack.encode(("SELECT ?", [[]] * 200_000, 60.0)), write_command([("", [])] * 200_000)
    tracemalloc.start()
    try:
        with pytest.raises(Refused, match="parameters are numbers"):
            await node.db.methods.query(query)
        assert f"max_pool_memory={POOL}" in str(*await node.db.propose(command))
        assert tracemalloc.get_traced_memory()[1] < 2 * MIB
    finally:
        tracemalloc.stop()


async def test_a_stalled_transfer_sends_back_the_newest_queries_but_none_without_a_header(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backlog, "_MAX_KEPT_QUERIES", 1)
    async with opened(tmp_path / "data.db", idle_timeout=3600) as db:

        def ask(sql: str, header: RequestHeader | None) -> asyncio.Task[bytes]:
            query = write_session_query(os.urandom(ID_BYTES), sql, (), TIMEOUT, header=header)
            return asyncio.ensure_future(db.methods.query(query))

        assert split_batch(await ask(f"{NUMBERS.format(9)} SELECT i FROM n", RequestHeader(1)))[0]
        threads = db.methods.opened.queries._threads = ThreadTurns(0)
        kept, plain, newest = (ask("SELECT 1", header) for header in (RequestHeader(MIB), None, RequestHeader(MIB)))
        with pytest.raises(Refused) as caught:
            await newest
        threads.release(NO_DEADLINE, 0.0)
        assert caught.value.code == NODE_BUSY and await kept == await plain


@pytest.mark.parametrize(
    ("memory_mb", "settings", "value_mb", "fits"),
    [(256, {}, 9, True), (256, {}, 11, False), (256, {"max_write_memory": 256 * MIB}, 11, True), (4096, {}, 11, True)],
)
async def test_the_default_limits_of_a_write_follow_the_plan(
    tmp_path: Path, memory_mb: int, settings: dict[str, int], value_mb: int, fits: bool
) -> None:
    db = Alone(tmp_path / "data.db")
    db.methods = pickle.loads(pickle.dumps(SqliteStore(db.path, **settings))).__raftify_store__()
    db.methods.use_plan(NodePlan(MemoryPlan(memory_mb * MIB, holds_sql=True)))
    await db.methods.open()
    try:
        (outcome,) = await db.run(f"SELECT length(zeroblob({value_mb * MIB}))")
        assert outcome == [(value_mb * MIB,)] if fits else "max_write_memory" in str(outcome)
    finally:
        await db.methods.close()


def test_a_pool_that_is_too_small_for_its_connections_is_rejected() -> None:
    with pytest.raises(InvalidConfig, match="max_pool_memory must be at least"):
        SqliteStore("data.db", max_pool_memory=MIB)
