"""Queries on the file of the local node: their guarantees, their results, and the fallback to the network."""

import asyncio
import contextvars
import logging
import os
import shutil
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlsplit

import pytest
from msgspec.structs import replace

from raftify_ffi import dbapi, kit
from raftify_ffi._calls.call_marks import LATEST, LatestCall
from raftify_ffi._calls.read_scope import ReadScope
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.local import node as local_node
from raftify_ffi._sql.local import queries as local_queries
from raftify_ffi._sql.local.node import LocalNode
from raftify_ffi.kit import SqliteStore
from raftify_ffi.kit._common import renewal
from raftify_ffi.kit._leases.keeper import Keeper
from raftify_ffi.testing import RaftClusters
from support.harness import ProcessCluster, serve
from support.locations import ROOT
from support.polling import eventually, until
from support.running.doc_examples import blocks
from support.running.processes import CLI, Process, free_ports
from support.sql.clusters import stores
from support.sql.dbapi_connections import drop_all
from support.sql.local_reads import COUNT, connect, connected, run, until_local, warnings_in
from support.sql.local_reads import patient as patient

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
ENDLESS = f"{NUMBERS.format(-1)} SELECT count(*) FROM n"


def count(db: dbapi.Connection) -> int:
    rows, is_local = run(db, COUNT)
    assert is_local
    return rows[0][0]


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


@pytest.mark.parametrize("zone", ["localtime", "utc"])
def test_only_a_node_converts_to_and_from_local_time(db, zone):
    db.execute(f"CREATE VIEW converted AS SELECT datetime('2026-01-01 03:00', '{zone}')")
    rows, is_local = run(db, "SELECT * FROM converted")
    db.execute("DROP VIEW converted")
    assert rows[0][0].startswith("202") and not is_local
    assert run(db, "SELECT date('2026-01-01 03:00')") == ([("2026-01-01",)], True)


def test_the_master_of_uwsgi_does_not_open_the_file(db, monkeypatch):
    for worker in (0, 1):
        monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=lambda worker=worker: worker))
        assert run(db, COUNT) == ([(0,)], bool(worker))


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("is_copy", [False, True])
def test_a_node_of_another_cluster_is_not_used_although_its_id_and_address_match(tmp_path, is_copy):
    here, tunnel = (f"127.0.0.1:{port}" for port in free_ports(2))
    real, other = tmp_path / "real", tmp_path / "other"
    real.mkdir()
    if is_copy:
        with ProcessCluster(real, serve("--sql"), {1: here}):
            connect(here, None).close()
    shutil.copytree(real, other)
    # A client stays with the first cluster that it reaches, so it connects before the other one exists.
    with (
        Process([*CLI, "serve", "--sql", f"--peers=1={here}", f"--listen-addr={tunnel}"], real),
        closing(connect(tunnel, here)) as db,
        ProcessCluster(other, serve("--sql"), {1: here}),
    ):
        connect(here, None).close()
        with pytest.raises(dbapi.ProgrammingError, match="not a member"):
            db.check_local()
