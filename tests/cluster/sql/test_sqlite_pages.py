"""Clusters that replicate SQL as pages."""

import asyncio
import logging
import random
import sqlite3
from collections.abc import Awaitable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    MembershipError,
    Raft,
    RaftConfig,
    RaftError,
    RaftServiceClient,
    Refused,
    WrongDirectory,
)
from raftify_ffi._ffi.offline import rebuild
from raftify_ffi._model.store_kind import SQL_PAGES_VERSION
from raftify_ffi._sql.node.pages.database import PageDatabase
from raftify_ffi._sql.node_store import SqlNodeStore
from raftify_ffi.cli import _app
from raftify_ffi.cli._exit import ExitCode
from raftify_ffi.kit import Database, SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import SLOW_ELECTIONS, LoopCluster, ProcessCluster, free_addrs, one_node, quick_config, serve
from support.plugins.leader_failures import Failure
from support.polling import TIMEOUT, until
from support.sql.clusters import pages_of, stores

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
    await db.executescript(script, timeout=TIMEOUT)
    await db.execute("VACUUM", timeout=TIMEOUT)
    assert await db.query("SELECT count(*), freelist_count FROM t, pragma_freelist_count") == [(2, 0)]
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))
    assert (await cluster.leader.raft.verify(timeout=TIMEOUT)).differences == ()


async def test_a_transaction_may_exceed_the_size_of_an_entry(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), max_proposal_size=64 << 10)
    db = SqliteStore.on(cluster.followers[0].raft)
    await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
    small, large = "INSERT INTO t VALUES (1) RETURNING v", f"{NUMBERS} INSERT INTO t SELECT randomblob(3000) FROM n"
    calls = [(small, []), (large, [100]), (small, []), (large, [100]), ("INSERT INTO u VALUES (1)", []), (small, [])]
    found = await asyncio.gather(*(outcome_of(db.execute(*call, timeout=TIMEOUT)) for call in calls))
    assert found == [[(1,)], [], [(1,)], [], "no such table: u", [(1,)]]
    async with db.begin(timeout=TIMEOUT) as tx:
        for _ in range(4):
            await tx.execute("INSERT INTO t VALUES (?)", [random.randbytes(50_000)], timeout=TIMEOUT)
    assert await db.query("SELECT count(*), sum(length(v)) FROM t", timeout=TIMEOUT) == [(207, 800_003)]
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))


async def test_a_damaged_file_is_saved_and_rebuilt(
    raft_cluster: RaftClusters, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await raft_cluster(stores(tmp_path), raft_config=SLOW_ELECTIONS)
    db, damaged = SqliteStore.on(cluster.leader.raft), cluster.followers[0]
    await db.executescript("CREATE TABLE t (v); INSERT INTO t VALUES ('original')", timeout=TIMEOUT)
    await cluster.settle()
    await damaged.raft.snapshot()
    await db.execute("INSERT INTO t VALUES ('later')", timeout=TIMEOUT)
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
    await SqliteStore.on(leader.raft).execute("CREATE TABLE t AS SELECT 'orig' || 'inal' AS v", timeout=TIMEOUT)
    await cluster.settle()
    path = tmp_path / f"{damaged.id}.db"
    for written in (path, path.with_suffix(".db-wal")):
        with written.open("r+b") as file:
            if (at := file.read().rfind(b"original")) >= 0:
                file.seek(at)
                file.write(b"modified")
    (difference,) = (await leader.raft.verify(timeout=TIMEOUT)).differences
    assert difference.label.startswith("pages 1 to") and difference.groups[-1] == (damaged.id,)
    await damaged.restart()
    await cluster.settle()
    assert rows_in(path, "SELECT v FROM t") == [("original",)]
    await leader.raft.repair(leader.id, timeout=TIMEOUT)
    # A check skips a member until the leader has heard that it is no longer outvoted.
    verification = await until(partial(leader.raft.verify, timeout=TIMEOUT), lambda one: not one.last.skipped)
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


def has_switched(raft: Raft[Any]) -> bool:
    versions = raft.status.versions
    return versions is not None and versions.in_force == SQL_PAGES_VERSION


async def test_a_cluster_switches_once_every_node_is_upgraded(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older:
        older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        cluster = await raft_cluster(stores(tmp_path))
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE t (node, v DEFAULT (random()))", timeout=TIMEOUT)
        for one in cluster.nodes:
            assert not has_switched(one.raft)
            await one.stop()
            if one.id == 2:  # it replays statements into an empty file
                for file in tmp_path.glob("2.db*"):
                    file.unlink()
            await one.start()
            await db.execute("INSERT INTO t (node) VALUES (?)", [one.id], timeout=TIMEOUT)
        await until(lambda: all(has_switched(one.raft) for one in cluster.nodes))
        await db.execute("INSERT INTO t VALUES (4, date('now', 'localtime'))", timeout=TIMEOUT)
        await cluster.restart_all()
        assert await db.query("SELECT node FROM t", timeout=TIMEOUT) == [(1,), (2,), (3,), (4,)]
        assert await db.query("SELECT name FROM sqlite_master", timeout=TIMEOUT) == [("t",)]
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
        older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        cluster = await raft_cluster(stores(tmp_path))
    await SqliteStore.on(cluster.leader.raft).executescript(script, timeout=TIMEOUT)
    await cluster.settle()
    for one in cluster.nodes:
        await one.stop(settle=False)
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
            await asyncio.gather(*(one.start(settle=False) for one in cluster.nodes))
            await until(lambda: len(rebuilding) == len(cluster.nodes))
            await asyncio.gather(*(one.kill(settle=False) for one in cluster.nodes))
    await asyncio.gather(*(one.start(settle=False) for one in cluster.nodes))
    await until(lambda: all(has_switched(one.raft) for one in cluster.nodes))
    db = SqliteStore.on(cluster.nodes[0].raft)
    await db.execute("INSERT INTO t VALUES (5)", timeout=TIMEOUT)
    for condition in ("g = 5", "v + 2 = 5", "v > 2 AND v < 4"):
        assert await db.query(f"SELECT v FROM t WHERE {condition}", timeout=TIMEOUT) == [(3,)]
    assert "UNIQUE constraint failed" in caplog.text and 'run REINDEX main."conflict"' in caplog.text
    await db.execute("DROP INDEX conflict", timeout=TIMEOUT)
    await cluster.settle()
    assert_same_pages(*tmp_path.glob("?.db"))


async def test_a_node_without_the_copy_of_the_switch_cannot_be_recovered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older:
        older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        async with LoopCluster(stores(tmp_path), tmp_path) as cluster:
            await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
            await cluster.settle()
            older.undo()
            *upgraded, stuck = cluster.nodes
            complete = upgraded[0]
            await stuck.stop()
            (tmp_path / f"node-{stuck.id}" / "backups").touch()  # it cannot save its state, so it keeps it
            for one in upgraded:
                await one.restart()
            await SqliteStore.on(complete.raft).execute("CREATE TABLE u (v)", timeout=TIMEOUT)

            async def snapshot_after_replication(store: SqlNodeStore, take: Any = SqlNodeStore.snapshot) -> Any:
                """The copy replaces the leader's log, and a member that is behind it then gets no more entries."""
                index = max(one.status.commit_index for one in upgraded)
                await until(lambda: stuck.status.last_index >= index)
                return take(store)

            monkeypatch.setattr(SqlNodeStore, "snapshot", snapshot_after_replication)
            # The leader's file is the one that is copied, so this node must never start an election.
            monkeypatch.setitem(cluster._settings, "raft_config", RaftConfig(election_tick=10_000, heartbeat_tick=2))
            await stuck.start(settle=False)
            await until(lambda: has_switched(complete.raft))
            await SqliteStore.on(complete.raft).execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
            index = complete.raft.status.applied_index
            await until(lambda: stuck.raft.status.last_index >= index)
    (addr,) = free_addrs(1)
    with pytest.raises(WrongDirectory, match=r"had not received the state.*recover from another directory"):
        rebuild(tmp_path / f"node-{stuck.id}", tmp_path / "rejected", {1: addr})
    assert not (tmp_path / "rejected" / "node-1").exists()
    rebuild(tmp_path / f"node-{complete.id}", tmp_path / "recovered", {1: addr})
    async with Raft.build(1, addr, SqliteStore(tmp_path / "new.db"), quick_config(tmp_path / "recovered")) as raft:
        assert await SqliteStore.on(raft).query("SELECT v FROM t", timeout=TIMEOUT) == [(1,)]


@pytest.mark.parametrize("has_pages", [False, True])
async def test_a_backup_can_be_exported_and_restored_on_another_sqlite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pages: bool
) -> None:
    backup, exported, (addr,) = tmp_path / "backup", tmp_path / "exported.db", free_addrs(1)
    with monkeypatch.context() as older:
        older.setattr(sqlite3, "sqlite_version", "3.35.5")
        if not has_pages:
            older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        store = SqliteStore(tmp_path / "old.db")
        async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
            await SqliteStore.on(raft).execute("CREATE TABLE t AS SELECT 1 AS v", timeout=TIMEOUT)
            await client.backup(backup)
    export = ["snapshot", "export", str(backup), str(exported)]
    assert [_app.execute(export), _app.execute(export)] == [0, ExitCode.USAGE]
    assert rows_in(exported, "SELECT name, v FROM sqlite_master, t") == [("t", 1)]
    rebuild(backup, tmp_path / "restored", {1: addr})
    async with Raft.build(1, addr, SqliteStore(tmp_path / "new.db"), quick_config(tmp_path / "restored")) as raft:
        await until(lambda: has_switched(raft))
        await SqliteStore.on(raft).execute("INSERT INTO t VALUES (2)", timeout=TIMEOUT)
        assert await SqliteStore.on(raft).query("SELECT v FROM t", timeout=TIMEOUT) == [(1,), (2,)]


async def write_batches(db: Database, chance: random.Random, first: int, outcomes: dict[int, Any]) -> None:
    """Inserts numbered batches of random rows. Records the size of each, and its sum if it was acknowledged."""
    insert = f"{NUMBERS} INSERT INTO t SELECT ?, random() % 1000000, randomblob(2000) FROM n"
    for batch in range(first, 1 << 30, 2):
        count = chance.choice([1, 1, 20, 300])
        outcomes[batch] = count, None
        statements = [(insert, [count, batch]), ("SELECT sum(v) FROM t WHERE batch = ?", [batch])]
        try:
            if chance.random() < 0.5:
                rows = (await db.transaction(statements, timeout=TIMEOUT))[-1]
            else:
                async with db.begin(timeout=TIMEOUT) as tx:
                    for statement in statements:
                        rows = await tx.execute(*statement, timeout=TIMEOUT)
            outcomes[batch] = count, rows[0][0]
        except RaftError as error:
            if error.committed is False:
                del outcomes[batch]


@pytest.mark.deep
@pytest.mark.parametrize("seed", [0])
async def test_large_transactions_stay_atomic_through_kills_snapshots_and_leader_changes(
    tmp_path: Path, seed: int, failure: Failure
) -> None:
    chance, outcomes = random.Random(seed), {}
    with ProcessCluster(tmp_path, serve("--sql", max_proposal_size=131072, trailing_entries=0)) as cluster:
        async with RaftServiceClient.connect(cluster.url()) as client:
            db = SqliteStore.on(client)
            await db.executescript("CREATE TABLE t (batch, v, pad); CREATE INDEX i ON t (batch, v)", timeout=TIMEOUT)
            writers = [asyncio.create_task(write_batches(db, random.Random(seed + n), n, outcomes)) for n in (0, 1)]
            try:
                for fault in chance.sample(["kill", "kill", "kill leader", "snapshot", "transfer"] * 2, 10):
                    goal = len(outcomes) + chance.randrange(3, 8)
                    await until(lambda: len(outcomes) >= goal)  # noqa: B023
                    victim = chance.choice(cluster.nodes)
                    with suppress(MembershipError, RaftError):
                        if fault == "snapshot":
                            await client.snapshot(timeout=TIMEOUT)
                        elif fault == "transfer":
                            await client.transfer_leader(timeout=TIMEOUT)
                        elif fault == "kill leader":
                            victim = await asyncio.to_thread(cluster.leader)
                    if fault.startswith("kill"):
                        failure.fail_process(victim.process)
                        if failure.is_silent:  # a restart would close its connections, which ends any wait
                            goal = len(outcomes) + 3
                            await until(lambda: len(outcomes) >= goal)  # noqa: B023
                        victim.restart(settle=False)
            finally:
                for writer in writers:
                    writer.cancel()
                await asyncio.gather(*writers, return_exceptions=True)
            await db.execute("CREATE INDEX by_pad ON t (pad)", timeout=TIMEOUT)
            stored = await db.query("SELECT batch, count(*), sum(v) FROM t GROUP BY batch", timeout=TIMEOUT)
        found = {batch: (count, total) for batch, count, total in stored}
        assert all(outcomes[batch] in (one, (one[0], None)) for batch, one in found.items())
        assert {batch for batch, (_, total) in outcomes.items() if total is not None} <= found.keys()
        paths = [tmp_path / f"logs/sql-{node_id}/data.db" for node_id in cluster.addrs]
        await until(lambda: len({pages_of(path) for path in paths}) == 1)
        assert_same_pages(*paths)
