"""Read transactions and cancelled queries, as the DB-API module and the shell use them."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi import Refused
from raftify_ffi._sql.commands import write_session_query
from raftify_ffi._sql.format import read_indexed_rows
from raftify_ffi._sql.legacy import checkpoints
from raftify_ffi._sql.node import queries
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT, until
from support.sql.clusters import stores
from support.sql.sessions import ENDLESS, connected
from support.sql.store_driver import Alone, opened


async def test_a_lost_snapshot_is_replaced_only_while_the_data_is_unchanged(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    leader = cluster.leader
    follower = next(node for node in cluster.nodes if node is not leader)
    await SqliteStore.on(leader.raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
    async with connected(cluster.addrs[follower.id]) as session:
        await session.execute("BEGIN")
        assert await session.execute("SELECT * FROM t") == []
        await follower.restart()
        await SqliteStore.on(leader.raft).execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT)
        with pytest.raises(Refused, match="has written since"):
            await session.execute("SELECT * FROM t")
        await session.rollback()

        # After a restart, a node knows only that its data has not changed since the last entry of any kind.
        await session.execute("BEGIN IMMEDIATE")
        await session.commit()  # opens a client session, which is such an entry
        await leader.raft.read(timeout=TIMEOUT)
        leader.raft.store._node.opened.file.changed_at = leader.raft.status.applied_index
        await session.execute("BEGIN")
        assert await session.execute("SELECT * FROM t") == [(1,)]
        for node in cluster.nodes:
            node.raft.store._node.opened.queries.end_transactions()
        assert await session.execute("SELECT * FROM t") == [(1,)]
        await session.execute("INSERT INTO t VALUES (2)")
        await session.commit()
    assert not any(node.raft.store._node.opened.queries._transactions for node in cluster.nodes)


async def write_and_measure(db: Alone, size: int) -> int:
    """Writes a value, and returns the size of the write-ahead log after the next write."""
    await db.run(f"INSERT INTO t VALUES (zeroblob({size}))")
    await asyncio.to_thread(db.store._node.opened.writer._checkpoints.make)
    await db.run("INSERT INTO t VALUES (1)")
    return Path(f"{db.path}-wal").stat().st_size


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.usefixtures("sql_statements")
async def test_a_full_write_ahead_log_ends_the_reads_that_pin_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, format: int
) -> None:
    monkeypatch.setattr(checkpoints, "_TRUNCATE_TIMEOUT_S", TIMEOUT)
    monkeypatch.setattr(queries, "_READ_GRACE_S", 0.0)
    async with opened(tmp_path / "data.db", max_wal_bytes=500_000, idle_timeout=3600) as db:

        async def read(id: bytes, sql: str, read_index: int | None = None) -> tuple[list[tuple[int]], int]:
            return read_indexed_rows(
                await db.methods.query(write_session_query(id, sql, (), 3600, True, read_index, 0))
            )

        db.format = format
        await db.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
        assert await read(b"idle", "SELECT v FROM t") == await read(b"busy", "SELECT v FROM t") == ([(1,)], 2)
        assert await write_and_measure(db, 200_000) > 200_000
        assert await read(b"idle", "SELECT v FROM t", 2) == ([(1,)], 2)
        running = asyncio.create_task(read(b"busy", f"{ENDLESS} SELECT count(*) FROM t, n", 2))
        await until(lambda: db.store._node.opened.queries._watchdog._watches)
        assert await write_and_measure(db, 400_000) < 100_000
        with pytest.raises(Refused, match=r"query was stopped.*max_wal_bytes=500000"):
            await running
        with pytest.raises(Refused, match=r"snapshot is gone.*max_wal_bytes=500000"):
            await read(b"idle", "SELECT v FROM t", 2)
        assert await db.ask("SELECT count(*) FROM t") == [(5,)]


@pytest.mark.usefixtures("sql_statements")
async def test_writes_continue_while_another_process_pins_a_full_write_ahead_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "_TRUNCATE_TIMEOUT_S", 0.0)
    async with opened(tmp_path / "data.db", max_wal_bytes=500_000) as db:
        await db.run("CREATE TABLE t (v)")
        with closing(sqlite3.connect(db.path)) as other:
            other.executescript("BEGIN; SELECT * FROM t")
            assert await write_and_measure(db, 600_000) > 600_000
            assert not db.store._node.opened.writer._checkpoints.is_overdue
        assert await write_and_measure(db, 600_000) < 100_000
