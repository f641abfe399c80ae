"""Clusters that replicate SQL as pages."""

from __future__ import annotations

import asyncio
import logging
import random
import sqlite3
import time
from collections.abc import Awaitable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cluster import SLOW_ELECTIONS, free_addrs, one_node, quick_config
from leader_failures import Failure
from polling import until
from sql_nodes import node
from sqlite_clusters import pages_of, stores
from sqlite_store import copied, opened

from raftify_ffi import (
    InvalidConfig,
    MembershipError,
    QuotaExceeded,
    Raft,
    RaftConfig,
    RaftError,
    RaftServiceClient,
    Refused,
    WrongDirectory,
    dbapi,
)
from raftify_ffi._apply.faults import LocalFault
from raftify_ffi._ffi.offline import rebuild
from raftify_ffi._model.store_kind import SQL_PAGES_VERSION
from raftify_ffi._sql.node.pages.database import PageDatabase
from raftify_ffi._sql.node.pages.native import Writer
from raftify_ffi._sql.node_store import SqlNodeStore
from raftify_ffi.cli import _app
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import Database, SqliteStore
from raftify_ffi.testing import Cluster, RaftClusters

TIMEOUT_S = 120.0
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


def rows_in(path: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as db:
        return db.execute(sql).fetchall()


def assert_same_pages(*paths: Path) -> None:
    assert len({pages_of(path) for path in paths}) == 1
    assert rows_in(paths[0], "PRAGMA integrity_check") == [("ok",)]


async def outcome_of(call: Awaitable[Any]) -> Any:
    try:
        return list(await call)
    except Refused as error:
        return str(error)


async def test_statements_need_not_be_deterministic(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    db = SqliteStore.on(cluster.followers[0].raft)
    script = """
        CREATE TABLE t (id INTEGER PRIMARY KEY, at DEFAULT (datetime('now', 'localtime')), v DEFAULT (randomblob(9000)));
        CREATE INDEX by_day ON t (date(at));
        INSERT INTO t (id) VALUES (9223372036854775807), (NULL), (NULL);
        DELETE FROM t WHERE id = 9223372036854775807;
    """
    await db.executescript(script, timeout=TIMEOUT_S)
    await db.execute("VACUUM", timeout=TIMEOUT_S)
    assert await db.query("SELECT count(*), freelist_count FROM t, pragma_freelist_count") == [(2, 0)]
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))
    assert (await cluster.leader.raft.verify(timeout=TIMEOUT_S)).differences == ()


async def test_a_transaction_may_exceed_the_size_of_an_entry(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), max_proposal_size=64 << 10)
    db = SqliteStore.on(cluster.followers[0].raft)
    await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
    small, large = "INSERT INTO t VALUES (1) RETURNING v", f"{NUMBERS} INSERT INTO t SELECT randomblob(3000) FROM n"
    calls = [(small, []), (large, [100]), (small, []), (large, [100]), ("INSERT INTO u VALUES (1)", []), (small, [])]
    found = await asyncio.gather(*(outcome_of(db.execute(*call, timeout=TIMEOUT_S)) for call in calls))
    assert found == [[(1,)], [], [(1,)], [], "no such table: u", [(1,)]]
    async with db.begin(timeout=TIMEOUT_S) as tx:
        for _ in range(4):
            await tx.execute("INSERT INTO t VALUES (?)", [random.randbytes(50_000)], timeout=TIMEOUT_S)
    assert await db.query("SELECT count(*), sum(length(v)) FROM t", timeout=TIMEOUT_S) == [(207, 800_003)]
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))


async def test_a_commit_continues_while_its_client_is_between_two_attempts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slow_entry(writer: Writer, next_entry: Any = Writer.next_entry) -> Any:
        time.sleep(0.01)  # the fragments outlast the client's first attempt
        return next_entry(writer)

    monkeypatch.setattr(Writer, "next_entry", slow_entry)
    store = SqliteStore(tmp_path / "data.db", idle_timeout=TIMEOUT_S)
    async with (
        one_node(tmp_path, store, max_proposal_size=64 << 10) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        db = SqliteStore.on(client)
        async with db.begin(timeout=TIMEOUT_S) as tx:
            await tx.execute("CREATE TABLE t AS SELECT randomblob(6e6) AS v", timeout=TIMEOUT_S)
            sample = await tx.execute("SELECT substr(v, -16) FROM t", timeout=TIMEOUT_S)  # a replay would differ
        assert await db.query("SELECT substr(v, -16) FROM t", timeout=TIMEOUT_S) == sample


async def test_an_entry_for_other_pages_is_a_local_fault(tmp_path: Path) -> None:
    async with opened(tmp_path / "leader.db") as leader, opened(tmp_path / "follower.db") as follower:
        await leader.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
        (outcome,) = await follower.replay(leader.log[1])
        assert isinstance(outcome, LocalFault) and "builds on" in str(outcome)


async def test_a_long_statement_stays_within_the_memory_limit(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_memory=4 << 20) as db:
        (outcome,) = await db.run(f"CREATE TABLE t AS SELECT 1 IN ({'1,' * 300_000}1)")
        assert isinstance(outcome, Refused) and "max_write_memory" in str(outcome)


async def test_a_damaged_file_is_saved_and_rebuilt(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(stores(tmp_path), raft_config=SLOW_ELECTIONS)
    db, damaged = SqliteStore.on(cluster.leader.raft), cluster.followers[0]
    await db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('original')", timeout=TIMEOUT_S)
    await cluster.settle()
    await damaged.raft.snapshot()
    await db.execute("INSERT INTO t VALUES ('later')", timeout=TIMEOUT_S)
    await cluster.settle()
    await damaged.stop()
    path = tmp_path / f"{damaged.id}.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as other:
        other.execute("UPDATE t SET v = 'changed'")
    with caplog.at_level(logging.WARNING):
        await damaged.start()
    await cluster.settle()
    assert rows_in(path, "SELECT v FROM t") == [("original",), ("later",)]
    (warning,) = [text for text in caplog.messages if "the old file is" in text]
    assert rows_in(Path(warning.rpartition(" is ")[2]), "SELECT v FROM t") == [("changed",)] * 2


async def test_verify_finds_a_damaged_page_that_no_write_has_touched(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    leader, damaged = cluster.leader, cluster.followers[0]
    await SqliteStore.on(leader.raft).execute("CREATE TABLE t AS SELECT 'orig' || 'inal' AS v", timeout=TIMEOUT_S)
    await cluster.settle()
    path = tmp_path / f"{damaged.id}.db"
    for written in (path, path.with_suffix(".db-wal")):
        with written.open("r+b") as file:
            if (at := file.read().rfind(b"original")) >= 0:
                file.seek(at)
                file.write(b"modified")
    (difference,) = (await leader.raft.verify(timeout=TIMEOUT_S)).differences
    assert difference.label.startswith("pages 1 to") and difference.groups[-1] == (damaged.id,)
    await damaged.restart()
    await cluster.settle()
    assert rows_in(path, "SELECT v FROM t") == [("original",)]
    # A check skips a member until the leader has heard from it, and the alarm stays meanwhile.
    verification = await until(partial(leader.raft.verify, timeout=TIMEOUT_S), lambda one: not one.last.skipped)
    assert verification.differences == ()


async def test_a_node_stops_if_its_file_is_damaged_while_it_runs(tmp_path: Path) -> None:
    path = tmp_path / "data.db"
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        await SqliteStore.on(raft).executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('original')")
    with suppress(RaftError):
        async with one_node(tmp_path, SqliteStore(path)) as raft:
            with closing(sqlite3.connect(path, timeout=0)) as other:
                other.execute("PRAGMA wal_checkpoint")
            with path.open("r+b") as file:
                file.seek(file.read().index(b"original"))
                file.write(b"modified")
            with pytest.raises(RaftError):
                await raft.snapshot()
            await until(raft.is_finished)
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        assert await SqliteStore.on(raft).query("SELECT * FROM t") == [("original",)]


ON_CONNECT = """
def add(db):
    db.create_function("twice", 1, lambda value: 2 * value, deterministic=True)
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
"""


LISTS_MODULES = """
import sys

def add(db):
    db.create_function("modules", 0, lambda: " ".join(sys.modules))
"""


async def test_a_node_with_pages_does_not_load_the_statement_based_code(tmp_path: Path) -> None:
    (tmp_path / "functions.py").write_text(LISTS_MODULES)
    addrs = free_addrs(1)
    with node(tmp_path, 1, addrs, "--on-connect", "functions:add"):
        async with RaftServiceClient.connect(*addrs) as client:
            db = SqliteStore.on(client)
            await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
            [(modules,)] = await db.query("SELECT modules()", timeout=TIMEOUT_S)
    assert "_sql.node.pages" in modules and "_sql.legacy" not in modules


async def test_serve_gives_each_connection_the_functions_of_on_connect(tmp_path: Path) -> None:
    (tmp_path / "functions.py").write_text(ON_CONNECT)
    addrs = free_addrs(1)
    with node(tmp_path, 1, addrs, "--on-connect", "functions:add"):
        async with RaftServiceClient.connect(*addrs) as client:
            db = SqliteStore.on(client)
            script = "CREATE TABLE t (v); CREATE INDEX i ON t (twice(v)); INSERT INTO t VALUES (twice('a')), ('b')"
            await db.executescript(script, timeout=TIMEOUT_S)
            for _ in range(2):  # a repeated query is first tried on the event loop
                rows = await db.query("SELECT twice(v) FROM t ORDER BY v COLLATE backwards", timeout=TIMEOUT_S)
                assert rows == [("bb",), ("aaaa",)]
            with pytest.raises(Refused, match="TypeError"):
                await db.execute("INSERT INTO t VALUES (NULL)", timeout=TIMEOUT_S)


@pytest.mark.parametrize("has_pages", [False, True])
async def test_a_node_does_not_start_if_on_connect_raises(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pages: bool
) -> None:
    with monkeypatch.context() as older:
        if not has_pages:
            older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        async with opened(tmp_path / "data.db") as db:
            await db.run("CREATE TABLE t (v)")
    with pytest.raises(ZeroDivisionError):
        async with opened(tmp_path / "data.db", on_connect=lambda _: 1 / 0):
            pass
    async with opened(tmp_path / "data.db") as db:
        assert await db.ask("SELECT * FROM t") == []


async def test_a_later_exception_in_on_connect_fails_only_its_query(tmp_path: Path) -> None:
    divisor = 1
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", on_connect=lambda _: 1 / divisor)) as raft:
        db, divisor = SqliteStore.on(raft), 0
        with pytest.raises(Exception, match="division by zero"):
            await db.query("SELECT 1", timeout=TIMEOUT_S)
        divisor = 1
        assert await db.query("SELECT 1", timeout=TIMEOUT_S) == [(1,)]


async def test_a_node_restarts_with_a_schema_that_is_invalid_without_on_connect(tmp_path: Path) -> None:
    def on_connect(db: Any) -> None:
        db.create_function("trunc", 2, round, deterministic=True)  # the built-in function has one argument

    async with opened(tmp_path / "data.db", on_connect=on_connect) as db, opened(tmp_path / "bare.db") as bare:
        await db.run("CREATE TABLE t (v)", "CREATE INDEX i ON t (trunc(v, 1))")
        await bare.replay(*db.log)
        await db.restart()
        await bare.restart()
        assert await db.run("INSERT INTO t VALUES (1.23) RETURNING trunc(v, 1)") == [[(1.2,)]]
        assert await db.ask("SELECT v FROM t WHERE trunc(v, 1) = 1.2") == [(1.23,)]
        await bare.replay(db.log[-1])
        (outcome,) = await bare.run("DELETE FROM t")
        assert isinstance(outcome, Refused) and "trunc()" in str(outcome)
    assert pages_of(tmp_path / "data.db") == pages_of(tmp_path / "bare.db")


async def test_a_request_that_would_fill_the_disk_is_rejected(tmp_path: Path, small_disk: Path) -> None:
    async with one_node(tmp_path, SqliteStore(small_disk / "data.db")) as raft:
        db, insert = SqliteStore.on(raft), f"{NUMBERS} INSERT INTO t SELECT randomblob(100000) FROM n"
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
        for rows in (130, -1):  # the leader has room to run the first, but not to apply it
            with pytest.raises(Refused, match=r"free (some disk )?space") as caught:
                await db.execute(insert, [rows], timeout=TIMEOUT_S)
            assert caught.value.committed is False
        with pytest.raises(Refused, match=r"free (some disk )?space"):
            async with db.begin(timeout=TIMEOUT_S) as tx:
                await tx.execute(insert, [130], timeout=TIMEOUT_S)
        with pytest.raises(Refused, match="would fill the node's disk"):
            await db.query(f"{NUMBERS} SELECT zeroblob(9000) FROM n ORDER BY -i", [-1], timeout=TIMEOUT_S)
        await db.execute(insert, [20], timeout=TIMEOUT_S)
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT_S) == [(20,)]


async def test_only_the_snapshot_fails_if_it_cannot_record_its_index(tmp_path: Path, small_disk: Path) -> None:
    path, filler = small_disk / "data.db", small_disk / "filler"
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE t AS SELECT 1", timeout=TIMEOUT_S)
        with closing(sqlite3.connect(path)) as reader:
            reader.executescript("BEGIN; SELECT * FROM t")  # the write-ahead log now has to grow
            with suppress(OSError):
                filler.write_bytes(bytes(16 << 20))
            with pytest.raises(RaftError, match="disk is full"):
                for extra in range(100):
                    await raft.set_state_quota((1 << 30) + extra, timeout=TIMEOUT_S)
                    await raft.snapshot()
        filler.unlink()
        await raft.snapshot()
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        await SqliteStore.on(raft).execute("INSERT INTO t VALUES (2)", timeout=TIMEOUT_S)
        assert await SqliteStore.on(raft).query("SELECT * FROM t", timeout=TIMEOUT_S) == [(1,), (2,)]


def run_in_autocommit_mode(addr: str, sql: str, parameters: list[Any]) -> None:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=TIMEOUT_S, isolation_level=None)) as db:
        db.execute(sql, parameters)


async def test_the_quota_limits_a_single_transaction(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db, insert = SqliteStore.on(raft), f"{NUMBERS} INSERT INTO t SELECT zeroblob(100000) FROM n"
        exceeded = partial(pytest.raises, QuotaExceeded, match="would exceed its state quota of 1.0 MiB")
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
        await db.execute(insert, [40], timeout=TIMEOUT_S)
        await raft.set_state_quota(1 << 20, timeout=TIMEOUT_S)
        with pytest.raises(QuotaExceeded):
            await db.execute(insert, [1], timeout=TIMEOUT_S)
        await db.execute("DELETE FROM t WHERE rowid > 30", timeout=TIMEOUT_S)
        await db.execute("VACUUM", timeout=TIMEOUT_S)
        async with db.begin(timeout=TIMEOUT_S) as tx:
            await tx.execute("DELETE FROM t WHERE rowid > 20", timeout=TIMEOUT_S)
        await db.execute("DELETE FROM t WHERE rowid > 5", timeout=TIMEOUT_S)

        for rows in (10, -1):  # the first fits into free pages, and the second never ends
            with exceeded() as caught:
                await db.execute(insert, [rows], timeout=TIMEOUT_S)
            assert caught.value.committed is False
        with exceeded():
            async with db.begin(timeout=TIMEOUT_S) as tx:
                for _ in range(10):
                    await tx.execute(insert, [1], timeout=TIMEOUT_S)
        with pytest.raises(sqlite3.OperationalError, match="would exceed its state quota"):
            await asyncio.to_thread(run_in_autocommit_mode, raft.addr, insert, [10])
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT_S) == [(5,)]

        await db.transaction([(insert, [9]), "DELETE FROM t WHERE rowid <= 5"], timeout=TIMEOUT_S)
        calls = (db.execute("INSERT INTO t VALUES (zeroblob(?))", [size], timeout=TIMEOUT_S) for size in (1, 10**6, 1))
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert [isinstance(one, QuotaExceeded) for one in outcomes] == [False, True, False]
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT_S) == [(11,)]


def has_switched(raft: Raft[Any]) -> bool:
    versions = raft.status.versions
    return versions is not None and versions.in_force == SQL_PAGES_VERSION


async def test_a_cluster_switches_once_every_node_is_upgraded(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older:
        older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        cluster = await raft_cluster(stores(tmp_path))
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE t (node, v DEFAULT (random()))", timeout=TIMEOUT_S)
        for one in cluster.nodes:
            assert not has_switched(one.raft)
            await one.stop()
            if one.id == 2:  # it replays statements into an empty file
                for file in tmp_path.glob("2.db*"):
                    file.unlink()
            await one.start()
            await db.execute("INSERT INTO t (node) VALUES (?)", [one.id], timeout=TIMEOUT_S)
        await until(lambda: all(has_switched(one.raft) for one in cluster.nodes))
        await db.execute("INSERT INTO t VALUES (4, date('now', 'localtime'))", timeout=TIMEOUT_S)
        await cluster.restart_all()
        assert await db.query("SELECT node FROM t", timeout=TIMEOUT_S) == [(1,), (2,), (3,), (4,)]
        assert await db.query("SELECT name FROM sqlite_master", timeout=TIMEOUT_S) == [("t",)]
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))


@pytest.mark.parametrize("crashes", [False, True])
async def test_the_switch_rebuilds_indexes_that_another_sqlite_has_computed(
    raft_cluster: RaftClusters,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    crashes: bool,
) -> None:
    script = """
        CREATE TABLE t (v, g AS (v + 1000)); CREATE INDEX virtual ON t (g); CREATE INDEX "an expression" ON t (v + 1000);
        CREATE INDEX partial ON t (v) WHERE v > 1000; CREATE TABLE u (v); CREATE UNIQUE INDEX conflict ON u (v % 1000);
        INSERT INTO t VALUES (1), (3); INSERT INTO u VALUES (1), (3)
    """
    with monkeypatch.context() as older:
        older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        cluster = await raft_cluster(stores(tmp_path))
    await SqliteStore.on(cluster.leader.raft).executescript(script, timeout=TIMEOUT_S)
    await cluster.settle()
    for one in cluster.nodes:
        await one.stop()
    for one in cluster.nodes:
        with closing(
            sqlite3.connect(tmp_path / f"{one.id}.db")
        ) as file:  # as if the expressions gave other results now
            file.executescript("PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '1000', '2')")
    if crashes:
        rebuilding = []

        async def hang(database: object) -> None:
            rebuilding.append(database)
            await asyncio.Event().wait()

        with monkeypatch.context() as stalled:
            stalled.setattr(PageDatabase, "reindex", hang)
            await asyncio.gather(*(one.start() for one in cluster.nodes))
            await until(lambda: len(rebuilding) == len(cluster.nodes))
            await asyncio.gather(*(one.kill() for one in cluster.nodes))
    await asyncio.gather(*(one.start() for one in cluster.nodes))
    await until(lambda: all(has_switched(one.raft) for one in cluster.nodes))
    db = SqliteStore.on(cluster.nodes[0].raft)
    await db.execute("INSERT INTO t VALUES (5)", timeout=TIMEOUT_S)
    for condition in ("g = 5", "v + 2 = 5", "v > 2 AND v < 4"):
        assert await db.query(f"SELECT v FROM t WHERE {condition}", timeout=TIMEOUT_S) == [(3,)]
    assert "UNIQUE constraint failed" in caplog.text and 'run REINDEX main."conflict"' in caplog.text
    await db.execute("DROP INDEX conflict", timeout=TIMEOUT_S)
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))


async def test_a_node_without_the_copy_of_the_switch_cannot_be_recovered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older:
        older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        async with Cluster(stores(tmp_path), tmp_path) as cluster:
            await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
            await cluster.settle()
            older.undo()
            *upgraded, stuck = cluster.nodes
            complete = upgraded[0]
            await stuck.stop()
            (tmp_path / f"node-{stuck.id}" / "backups").touch()  # it cannot save its state, so it keeps it
            for one in upgraded:
                await one.restart()
            await SqliteStore.on(complete.raft).execute("CREATE TABLE u (v)", timeout=TIMEOUT_S)

            async def snapshot_after_replication(store: SqlNodeStore, take: Any = SqlNodeStore.snapshot) -> Any:
                """The copy replaces the leader's log, and a member that is behind it then gets no more entries."""
                index = max(one.status.commit_index for one in upgraded)
                await until(lambda: stuck.status.last_index >= index)
                return take(store)

            monkeypatch.setattr(SqlNodeStore, "snapshot", snapshot_after_replication)
            # The leader's file is the one that is copied, so this node must never start an election.
            monkeypatch.setitem(cluster._settings, "raft_config", RaftConfig(election_tick=10_000, heartbeat_tick=2))
            await stuck.start()
            await until(lambda: has_switched(complete.raft))
            await SqliteStore.on(complete.raft).execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT_S)
            index = complete.raft.status.applied_index
            await until(lambda: stuck.raft.status.last_index >= index)
    (addr,) = free_addrs(1)
    with pytest.raises(WrongDirectory, match=r"had not received the state.*recover from another directory"):
        rebuild(tmp_path / f"node-{stuck.id}", tmp_path / "rejected", {1: addr})
    assert not (tmp_path / "rejected" / "node-1").exists()
    rebuild(tmp_path / f"node-{complete.id}", tmp_path / "recovered", {1: addr})
    async with Raft.build(1, addr, SqliteStore(tmp_path / "new.db"), quick_config(tmp_path / "recovered")) as raft:
        assert await SqliteStore.on(raft).query("SELECT v FROM t", timeout=TIMEOUT_S) == [(1,)]


@pytest.mark.parametrize(("name", "value"), [("switch_version", 2), ("prepare_step", None), ("format", 2)])
async def test_a_switch_needs_the_last_version_the_prepare_step_and_format_3(
    tmp_path: Path, name: str, value: Any
) -> None:
    class Store(SqliteStore):
        def __raftify_store__(self) -> Any:
            store = super().__raftify_store__()
            store.requested_format = 2
            setattr(store, name, value)
            return store

    with pytest.raises(InvalidConfig, match='switch_version: it must be the last of "versions", and needs'):
        async with one_node(tmp_path, Store(tmp_path / "data.db")):
            pass


async def test_a_snapshot_of_either_mode_replaces_a_file_of_the_other(tmp_path: Path) -> None:
    async with opened(tmp_path / "old.db") as old, opened(tmp_path / "new.db") as new:
        await old.methods.upgrade(2, 1, 2)
        old.version = 2
        for db, name in ((old, "statements"), (new, "pages")):
            await db.run(f"CREATE TABLE t AS SELECT '{name}'")
        snapshots = {"statements": await copied(old), "pages": await copied(new)}
        for name in ("pages", "statements", "pages"):
            await old.methods.restore_chunks(snapshots[name])
            assert await old.ask("SELECT * FROM t") == [(name,)]
            await old.restart()
            assert await old.ask("SELECT * FROM t") == [(name,)]


@pytest.mark.parametrize("has_pages", [False, True])
async def test_a_backup_can_be_exported_and_restored_on_another_sqlite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pages: bool
) -> None:
    backup, exported, (addr,) = tmp_path / "backup", tmp_path / "exported.db", free_addrs(1)
    with monkeypatch.context() as older:
        older.setattr(sqlite3, "sqlite_version", "3.35.5")
        if not has_pages:
            older.setenv("RAFTIFY_TEST_SQL_STATEMENTS", "1")
        store = SqliteStore(tmp_path / "old.db")
        async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
            await SqliteStore.on(raft).execute("CREATE TABLE t AS SELECT 1 AS v", timeout=TIMEOUT_S)
            await client.backup(backup)
    export = ["snapshot", "export", str(backup), str(exported)]
    assert [_app.execute(export), _app.execute(export)] == [0, ExitCode.USAGE]
    assert rows_in(exported, "SELECT name, v FROM sqlite_master, t") == [("t", 1)]
    rebuild(backup, tmp_path / "restored", {1: addr})
    async with Raft.build(1, addr, SqliteStore(tmp_path / "new.db"), quick_config(tmp_path / "restored")) as raft:
        await until(lambda: has_switched(raft))
        await SqliteStore.on(raft).execute("INSERT INTO t VALUES (2)", timeout=TIMEOUT_S)
        assert await SqliteStore.on(raft).query("SELECT v FROM t", timeout=TIMEOUT_S) == [(1,), (2,)]


async def write_batches(db: Database, chance: random.Random, first: int, outcomes: dict[int, Any]) -> None:
    """Inserts numbered batches of random rows. Records the size of each, and its sum if it was acknowledged."""
    insert = f"{NUMBERS} INSERT INTO t SELECT ?, random() % 1000000, randomblob(2000) FROM n"
    for batch in range(first, 1 << 30, 2):
        count = chance.choice([1, 1, 20, 300])
        outcomes[batch] = count, None
        statements = [(insert, [count, batch]), ("SELECT sum(v) FROM t WHERE batch = ?", [batch])]
        try:
            if chance.random() < 0.5:
                rows = (await db.transaction(statements, timeout=TIMEOUT_S))[-1]
            else:
                async with db.begin(timeout=TIMEOUT_S) as tx:
                    for statement in statements:
                        rows = await tx.execute(*statement, timeout=TIMEOUT_S)
            outcomes[batch] = count, rows[0][0]
        except RaftError as error:
            if error.committed is False:
                del outcomes[batch]


@pytest.mark.deep
@pytest.mark.parametrize("seed", [0])
async def test_large_transactions_stay_atomic_through_kills_snapshots_and_leader_changes(
    tmp_path: Path, seed: int, failure: Failure
) -> None:
    chance, addrs, outcomes = random.Random(seed), free_addrs(3), {}
    (tmp_path / "node.toml").write_text("max_proposal_size = 131072\ntrailing_entries = 0\n")
    with ExitStack() as stack:

        def start(node_id: int) -> Any:
            return stack.enter_context(node(tmp_path, node_id, addrs, "--config", "node.toml"))

        processes = {node_id: start(node_id) for node_id in (1, 2, 3)}
        async with RaftServiceClient.connect(*addrs) as client:
            db = SqliteStore.on(client)
            await db.executescript("CREATE TABLE t (batch, v, pad); CREATE INDEX i ON t (batch, v)", timeout=TIMEOUT_S)
            writers = [asyncio.create_task(write_batches(db, random.Random(seed + n), n, outcomes)) for n in (0, 1)]
            try:
                for fault in chance.sample(["kill", "kill", "kill leader", "snapshot", "transfer"] * 2, 10):
                    goal = len(outcomes) + chance.randrange(3, 8)
                    await until(lambda: len(outcomes) >= goal)  # noqa: B023
                    victim = chance.choice((1, 2, 3))
                    with suppress(MembershipError, RaftError):
                        if fault == "snapshot":
                            await client.snapshot(timeout=TIMEOUT_S)
                        elif fault == "transfer":
                            await client.transfer_leader(timeout=TIMEOUT_S)
                        elif fault == "kill leader":
                            victim = (await client.status(timeout=TIMEOUT_S)).leader_id or victim
                    if fault.startswith("kill"):
                        failure.fail_process(processes[victim].pid)
                        if failure.is_silent:  # a restart would close its connections, which ends any wait
                            goal = len(outcomes) + 3
                            await until(lambda: len(outcomes) >= goal)  # noqa: B023
                        processes[victim].kill()
                        processes[victim] = start(victim)
            finally:
                for writer in writers:
                    writer.cancel()
                await asyncio.gather(*writers, return_exceptions=True)
            await db.execute("CREATE INDEX by_pad ON t (pad)", timeout=TIMEOUT_S)
            stored = await db.query("SELECT batch, count(*), sum(v) FROM t GROUP BY batch", timeout=TIMEOUT_S)
        found = {batch: (count, total) for batch, count, total in stored}
        assert all(outcomes[batch] in (one, (one[0], None)) for batch, one in found.items())
        assert {batch for batch, (_, total) in outcomes.items() if total is not None} <= found.keys()
        paths = [tmp_path / f"logs/sql-{node_id}/data.db" for node_id in processes]
        await until(lambda: len({pages_of(path) for path in paths}) == 1)
        assert_same_pages(*paths)
