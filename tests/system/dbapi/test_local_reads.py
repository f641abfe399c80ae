"""Queries on the file of the local node: their guarantees, their results, and the fallback to the network."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import math
import os
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from cluster import SLOW_ELECTIONS, free_addrs, one_node, quick_config
from doc_examples import blocks
from locations import ROOT
from msgspec.structs import replace
from polling import eventually, until
from sql_nodes import drop_all
from sqlite_clusters import stores

from raftify_ffi import Raft, TlsConfig, dbapi, kit
from raftify_ffi._client.call_marks import LATEST, LatestCall
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.client.read_scopes import ReadScope
from raftify_ffi._sql.local import node as local_node
from raftify_ffi._sql.local import queries as local_queries
from raftify_ffi._sql.local.node import LocalNode
from raftify_ffi.cli._certificates import Authority
from raftify_ffi.kit import SqliteStore
from raftify_ffi.kit._common import renewal
from raftify_ffi.kit._leases.keeper import Keeper
from raftify_ffi.testing import RaftClusters

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
ENDLESS = f"{NUMBERS.format(-1)} SELECT count(*) FROM n"
COUNT = "SELECT count(*) FROM t"
FALLBACK = "queries go over the network"


def connect(addr: str, local: str | None, options: str = "") -> dbapi.Connection:
    option = f"&local={local}" if local else ""
    return dbapi.connect(f"raftify://{addr}?timeout=60{option}{options}", isolation_level=None)


def run(db: dbapi.Connection, sql: str) -> tuple[list[Any], bool]:
    """Returns a query's rows, and whether it ran on the file."""
    before = db._local.queries
    return db.execute(sql).fetchall(), db._local.queries > before


def count(db: dbapi.Connection) -> int:
    rows, is_local = run(db, COUNT)
    assert is_local
    return rows[0][0]


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for text in caplog.messages if FALLBACK in text]


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps a loaded machine from failing a barrier, or from ending a scope's."""
    monkeypatch.setattr(local_queries, "BARRIER_TIMEOUT_S", 60.0)
    monkeypatch.setattr(local_node, "_MAX_BARRIER_AGE_S", math.inf)


@pytest.fixture
def unmarked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes all calls look like those of another process. That includes any that an earlier test has left running."""
    monkeypatch.setattr(LatestCall, "ended", lambda _: None)


@pytest.fixture
def barriers(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], int]:
    """Returns a function that counts the barriers of an action."""
    taken, take = [], LocalNode.take_barrier
    monkeypatch.setattr(LocalNode, "take_barrier", lambda node, limit: taken.append(1) or take(node, limit))

    def during(action: Callable[[], object]) -> int:
        taken.clear()
        action()
        return len(taken)

    return during


@pytest.fixture
def db(sql_addr: str, patient: None) -> Iterator[dbapi.Connection]:
    drop_all(sql_addr)
    with closing(connect(sql_addr, sql_addr)) as db:
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        assert count(db) == 0
        yield db


@asynccontextmanager
async def connected(addr: str, local: str | None, options: str = "") -> AsyncIterator[dbapi.Connection]:
    """For nodes on the test's event loop, which the connection must not block."""
    db = await asyncio.to_thread(connect, addr, local, options)
    try:
        yield db
    finally:
        await asyncio.to_thread(db.close)


async def until_local(db: dbapi.Connection, sql: str = COUNT) -> list[Any]:
    return (await until(lambda: asyncio.to_thread(run, db, sql), lambda found: found[1]))[0]


# ---- the guarantees ----------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("unmarked")
def test_a_query_has_its_own_barrier_unless_its_thread_and_connection_are_in_a_scope(
    db: dbapi.Connection, sql_addr: str, barriers: Any
) -> None:
    def twice(on: dbapi.Connection = db) -> None:
        count(on), count(on)

    def in_another_thread() -> None:
        thread = threading.Thread(target=contextvars.Context().run, args=[twice])
        thread.start()
        thread.join()

    with closing(connect(sql_addr, sql_addr)) as other:
        assert barriers(twice) == 2
        with db.read_scope():
            assert [barriers(twice), barriers(twice)] == [1, 0]
            with db.read_scope():
                assert barriers(twice) == 1
            assert [barriers(twice), barriers(lambda: twice(other)), barriers(in_another_thread)] == [0, 2, 2]
        with ReadScope():
            assert [barriers(twice), barriers(lambda: twice(other))] == [1, 0]
        assert barriers(twice) == 2


def test_a_scope_takes_a_new_barrier_after_each_call_of_its_process(
    db: dbapi.Connection, sql_addr: str, kit_url: str, barriers: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(connect(sql_addr, None)) as other, kit.connect_blocking(kit_url) as shared, db.read_scope():
        calls = [
            lambda: db.execute("INSERT INTO t VALUES (1, 0)"),
            lambda: other.execute("INSERT INTO t VALUES (1, 0)"),
            lambda: other.execute(COUNT),
            lambda: other.execute("SELECT * FROM missing"),
            shared.counter("n").add,
            shared.counter("n").value,
            db.refresh,
        ]
        for number, call in enumerate(calls):
            eventually("a query needs no barrier", lambda: barriers(lambda: count(db)) == 0)
            with suppress(sqlite3.Error):
                call()
            assert barriers(lambda: count(db)) == 1, number
        monkeypatch.setattr(local_node, "_MAX_BARRIER_AGE_S", 0.0)
        assert barriers(lambda: count(db)) == 1


def test_heartbeats_do_not_count_as_calls(db: dbapi.Connection, kit_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = {}

    def note(owner: type, name: str) -> None:
        send = getattr(owner, name)

        async def noted(*arguments: Any) -> None:
            before = LATEST.mark
            await send(*arguments)
            kept[name] = kept.get(name) or LATEST.mark is before

        monkeypatch.setattr(owner, name, noted)

    note(attempts.Attempt, "_send_heartbeat")
    note(Keeper, "_renew_in_background")
    monkeypatch.setattr(renewal, "_RENEWAL_FRACTION", 0.001)
    db.execute("BEGIN IMMEDIATE")
    eventually("a heartbeat that leaves the mark", lambda: kept.get("_send_heartbeat"))
    db.execute("ROLLBACK")
    with kit.connect_blocking(kit_url) as shared, shared.lock("a", ttl=30):
        eventually("a renewal that leaves the mark", lambda: kept.get("_renew_in_background"))


async def test_a_follower_shows_each_acknowledged_write(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    writer = SqliteStore.on(cluster.leader.raft)
    await writer.execute("CREATE TABLE t (v)", timeout=60)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[cluster.followers[0].id]) as db:

        async def write_and_read() -> int:
            rows = (await writer.execute("INSERT INTO t VALUES (0)", timeout=60)).lastrowid
            assert (await asyncio.to_thread(run, db, COUNT))[0] == [(rows,)]
            return db._local.queries

        with db.read_scope():
            await until(write_and_read, lambda local_reads: local_reads >= 10)


@pytest.mark.usefixtures("unmarked")
def test_a_schema_change_by_another_process_shows_at_once(
    db: dbapi.Connection,
) -> None:
    db.execute("INSERT INTO t VALUES (1, 'a')")
    with db.read_scope():
        assert run(db, "SELECT * FROM t") == ([(1, "a")], True)
        db.executescript("ALTER TABLE t ADD COLUMN w DEFAULT 2; VACUUM")
        assert run(db, "SELECT * FROM t") == ([(1, "a", 2)], False)
    assert run(db, "SELECT * FROM t") == ([(1, "a", 2)], True)


@pytest.mark.usefixtures("unmarked")
def test_a_file_that_is_behind_the_barrier_is_not_read(db: dbapi.Connection, sql_addr: str) -> None:
    with db.read_scope():
        count(db)
        node = db._runner.in_this_process().thread.subject.local_nodes[sql_addr]
        node.latest = node.latest._replace(applied=node.latest.applied + 1_000)
        assert run(db, COUNT) == ([(0,)], False)


@pytest.mark.usefixtures("patient", "unmarked")
def test_the_example_of_the_guide_needs_one_barrier(sql_addr: str, barriers: Any) -> None:
    example = blocks(ROOT / "docs" / "guides" / "sql-local-reads.md")[0].text.replace("127.0.0.1:7001", sql_addr)
    assert barriers(lambda: exec(example, {})) == 1


# ---- results and errors --------------------------------------------------------------------------------------------------


def test_slow_queries_and_large_results_run_on_the_file(db: dbapi.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    rows, is_local = run(db, f"{NUMBERS.format(60)} SELECT i, zeroblob(100000) FROM n")
    assert is_local and rows == [(i, bytes(100_000)) for i in range(1, 61)]
    monkeypatch.setattr(local_queries, "_QUICK_QUERY_S", 0.0)
    assert run(db, f"{NUMBERS.format(1000)} SELECT sum(i) FROM n") == ([(500_500,)], True)


def test_transactions_and_the_state_of_a_connection_are_not_local(db: dbapi.Connection) -> None:
    db.executescript("INSERT INTO t VALUES (7, 0); PRAGMA case_sensitive_like = ON")
    assert run(db, "SELECT last_insert_rowid()") == ([(7,)], False)
    assert run(db, "SELECT 'a' LIKE 'A'") == ([(0,)], False)
    db.executescript("BEGIN; DELETE FROM t")
    assert run(db, COUNT) == ([(0,)], False)


@pytest.mark.usefixtures("unmarked")
def test_an_endless_query_ends_at_its_deadline_or_when_its_connection_closes(
    db: dbapi.Connection, sql_addr: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, ended = [], []

    def noted(query: Any, reader: Any, all_rows: Any = local_queries._SlowQuery.all_rows) -> None:
        started.append(query)
        try:
            all_rows(query, reader)
        finally:
            ended.append(query)

    monkeypatch.setattr(local_queries._SlowQuery, "all_rows", noted)
    closer = threading.Thread(target=lambda: eventually("the query has started", lambda: started) and db.close())
    closer.start()
    with pytest.raises(sqlite3.OperationalError, match="closed during the call"):
        db.execute(ENDLESS)
    closer.join()
    with closing(connect(sql_addr, sql_addr)) as other, other.read_scope():
        count(other)
        other._runner.settings.statement_timeout = 0.1
        with pytest.raises(sqlite3.OperationalError, match="before its deadline"):
            other.execute(ENDLESS)
    eventually("the queries have stopped", lambda: len(ended) == len(started) > 0)


def define(db: Any) -> None:
    db.create_function("double", 1, lambda value: 2 * value, deterministic=True)
    db.create_function("lower", 1, str.lower, deterministic=True)
    db.create_function("coalesce", -1, lambda *_: "ours")
    db.create_function("regexp", 2, lambda *_: "ours")
    db.create_aggregate("total", 1, type("Total", (), {"step": lambda *_: None, "finalize": lambda _: "ours"}))
    db.create_collation("nocase", lambda a, b: (a.lower() > b.lower()) - (a.lower() < b.lower()))


@pytest.mark.usefixtures("patient")
async def test_the_functions_and_limits_are_those_of_the_node(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = SqliteStore(tmp_path / "data.db", on_connect=define, max_result_bytes=10_000, max_write_memory=1 << 20)
    cluster = await raft_cluster(lambda: store, nodes=1)
    await SqliteStore.on(cluster.leader.raft).executescript(
        """CREATE TABLE t (a, b AS (lower(a))); CREATE INDEX doubled ON t (double(a)); INSERT INTO t VALUES ('É');
        CREATE VIEW lowered AS SELECT lower(a) FROM t""",
        timeout=60,
    )
    expected = {
        "SELECT a, upper('a') FROM t": ([("É", "A")], True),
        "SELECT double(2)": ([(4,)], False),
        "SELECT b FROM t": ([("é",)], False),
        "SELECT * FROM lowered": ([("é",)], False),
        "SELECT coalesce(1, 2)": ([("ours",)], False),
        "SELECT total(a) FROM t": ([("ours",)], False),
        "SELECT 'a' REGEXP 'a'": ([("ours",)], False),
        "SELECT a = 'é' COLLATE NOCASE FROM t": ([(1,)], False),
    }
    errors = {"SELECT zeroblob(20000)": "max_result_bytes", "SELECT length(randomblob(70000000))": "too big"}
    async with connected(cluster.addrs[1], cluster.addrs[1]) as db:
        assert {sql: await asyncio.to_thread(run, db, sql) for sql in expected} == expected
        for sql, message in errors.items():
            with pytest.raises(sqlite3.DataError, match=message):
                await asyncio.to_thread(run, db, sql)
    assert not warnings_in(caplog)


@pytest.mark.usefixtures("patient")
async def test_queries_that_need_an_extension_go_to_the_node(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    store = SqliteStore(tmp_path / "data.db", extensions=[pytest.importorskip("sqlite_vec").loadable_path()])
    async with one_node(tmp_path, store) as raft, connected(raft.addr, raft.addr) as db:
        script = "CREATE TABLE t (v); CREATE VIRTUAL TABLE points USING vec0(at float[2])"
        await SqliteStore.on(raft).executescript(script, timeout=60)
        queries = [COUNT, "SELECT count(*) FROM points", "SELECT vec_length('[1, 2]')"]
        found = [await asyncio.to_thread(run, db, sql) for sql in queries]
    assert found == [([(0,)], True), ([(0,)], False), ([(2,)], False)] and not warnings_in(caplog)


@pytest.mark.deep
async def test_a_read_only_client_can_use_a_learner_over_tls(tmp_path: Path) -> None:
    def issue(role: str) -> TlsConfig:
        Authority(tmp_path, 1).provide(role, ["127.0.0.1"], role)
        return TlsConfig(tmp_path / f"{role}.pem", tmp_path / f"{role}-key.pem", tmp_path / "ca.pem")

    (addr,), node, client, store = free_addrs(1), issue("node"), issue("read-only"), stores(tmp_path)
    async with (
        one_node(tmp_path, store(1), tls=node) as leader,
        Raft.build(2, addr, store(2), quick_config(tmp_path, tls=node), {1: leader.addr}),
        connected(leader.addr, addr, f"&tls_cert={client.cert}&tls_key={client.key}&tls_ca={client.ca}") as db,
    ):
        await SqliteStore.on(leader).executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)", timeout=60)
        assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
        await leader.members.add(2, addr, learner=True)
        assert await until_local(db) == [(1,)]


def test_connections_that_come_and_go_do_not_use_up_descriptors(db: dbapi.Connection, sql_addr: str) -> None:
    readers = db._runner.in_this_process().thread.subject.local_nodes[sql_addr].latest.readers

    def descriptors() -> int:
        readers.close_idle()
        count(db)
        return sum(
            os.path.realpath(one).startswith(os.fsdecode(readers.file.path)) for one in Path("/dev/fd").iterdir()
        )

    assert descriptors() == descriptors() == descriptors()


# ---- falling back --------------------------------------------------------------------------------------------------------


async def test_queries_come_back_after_a_replaced_file_and_after_an_outage(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local_node, "_PROBE_INTERVAL_S", 0.0)
    caplog.set_level(logging.INFO, "raftify")
    cluster = await raft_cluster(stores(tmp_path))
    writer, local = SqliteStore.on(cluster.leader.raft), cluster.followers[0]
    await writer.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)", timeout=60)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[local.id]) as db:
        assert await until_local(db) == [(1,)]
        await local.stop()
        (tmp_path / f"{local.id}.db").unlink()  # the idle reader still has it open, with its write-ahead log
        await writer.execute("INSERT INTO t VALUES (2)", timeout=60)
        await local.start()
        assert await until_local(db) == [(2,)]
        caplog.clear()
        await local.stop()
        assert [await asyncio.to_thread(run, db, COUNT) for _ in range(3)] == [([(2,)], False)] * 3
        assert len(warnings_in(caplog)) == 1
        await local.start()
        assert await until_local(db) == [(2,)]
        await until(lambda: any("on the file of the local node" in text for text in caplog.messages))


@pytest.mark.deep
async def test_a_node_that_is_cut_off_stops_being_used(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), raft_config=SLOW_ELECTIONS)
    writer, local = SqliteStore.on(cluster.leader.raft), cluster.followers[0]
    await writer.execute("CREATE TABLE t (v)", timeout=60)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[local.id]) as db:
        with db.read_scope():
            await until_local(db)
            with cluster.partition([local]):
                await until(lambda: asyncio.to_thread(run, db, COUNT), lambda found: not found[1])
                await writer.execute("INSERT INTO t VALUES (1)", timeout=60)
                assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
            assert await until_local(db) == [(1,)]


@pytest.mark.deep
async def test_a_damaged_file_is_not_used_until_its_node_has_rebuilt_it(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    local = cluster.followers[0]
    await SqliteStore.on(cluster.leader.raft).executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1)")
    await cluster.settle()
    await local.restart()  # this empties the write-ahead log
    await cluster.settle()
    with (tmp_path / f"{local.id}.db").open("r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 4096)
    async with connected(cluster.addrs[cluster.leader.id], cluster.addrs[local.id]) as db:

        async def has_noticed() -> bool:
            assert await asyncio.to_thread(run, db, COUNT) == ([(1,)], False)
            return any("damaged" in text for text in warnings_in(caplog))

        await until_local(db, "SELECT 1")
        await until(has_noticed)
        await local.restart()
        assert await until_local(db) == [(1,)]


@pytest.mark.usefixtures("patient")
async def test_a_wrong_node_is_named_and_not_used(
    raft_cluster: RaftClusters, tmp_path: Path, sql_addr: str, kit_url: str, caplog: Any, monkeypatch: Any
) -> None:
    cluster = await raft_cluster(stores(tmp_path), nodes=1)
    addr = cluster.addrs[1]
    await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (v)", timeout=60)

    async def assert_problem(local: str, problem: str) -> None:
        async with connected(addr, local) as db:
            with pytest.raises(sqlite3.ProgrammingError, match=problem):
                await asyncio.to_thread(db.check_local)
            caplog.clear()
            assert await asyncio.to_thread(run, db, COUNT) == ([(0,)], False)
            assert [problem in text for text in warnings_in(caplog)] == [True]

    async with connected(addr, addr) as db:
        await asyncio.to_thread(db.check_local)
    await assert_problem(sql_addr, "not a member of the cluster")
    await assert_problem(urlsplit(kit_url).netloc, "it has no SQL database")
    with monkeypatch.context() as patches:
        patches.setattr(local_node, "host_id", lambda: "elsewhere")
        await assert_problem(addr, "runs on another host")
    # Only the application's view changes, as in another container. A node stops if its own file is moved.
    (other := tmp_path / "other.db").touch()
    check = local_node._access_problem
    monkeypatch.setattr(local_node, "_access_problem", lambda file: check(replace(file, path=bytes(other))))
    await assert_problem(addr, "mount its directory at the same path")
    other.unlink()
    await assert_problem(addr, "mount its directory at the same path")


@pytest.mark.parametrize("value", ["", "ann", "ann:0", "raftify://ann:1"])
def test_the_option_must_be_an_address(value: str) -> None:
    with pytest.raises(sqlite3.ProgrammingError, match="it must be the HOST:PORT"):
        dbapi.connect(f"raftify://ann:1?local={value}")
