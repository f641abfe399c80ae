"""Read transactions and cancelled queries, as the DB-API module and the shell use them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cluster import one_node
from sqlite_clusters import stores
from sqlite_store import opened

from raftify_ffi import Refused
from raftify_ffi.kit import SqliteStore
from raftify_ffi.kit._sqlite import transactions
from raftify_ffi.kit._sqlite.format import Action, Begin, read_indexed_rows, write_request, write_session_query
from raftify_ffi.kit._sqlite.sessions import Session, Settings
from raftify_ffi.testing import RaftClusters

TIMEOUT_S = 120.0


@asynccontextmanager
async def connected(addr: str) -> AsyncIterator[Session]:
    session = Session(Settings([addr], lock_timeout=TIMEOUT_S, statement_timeout=3600))
    try:
        yield session
    finally:
        await session.close()


async def test_a_lost_snapshot_is_replaced_only_while_the_data_is_unchanged(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(stores(tmp_path))
    leader = cluster.leader
    follower = next(node for node in cluster.nodes if node is not leader)
    await SqliteStore.on(leader.raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
    async with connected(cluster.addrs[follower.id]) as session:
        await session.execute("BEGIN")
        assert await session.execute("SELECT * FROM t") == []
        await follower.restart()
        await SqliteStore.on(leader.raft).execute("INSERT INTO t VALUES (1)", timeout=TIMEOUT_S)
        with pytest.raises(Refused, match="has written since"):
            await session.execute("SELECT * FROM t")
        await session.rollback()

        # After a restart, a node knows only that its data has not changed since the last entry of any kind.
        await session.execute("BEGIN IMMEDIATE")
        await session.commit()  # opens a client session, which is such an entry
        await leader.raft.read(timeout=TIMEOUT_S)
        leader.raft.store._opened.file.changed_at = leader.raft.status.applied_index
        await session.execute("BEGIN")
        assert await session.execute("SELECT * FROM t") == [(1,)]
        for node in cluster.nodes:
            node.raft.store._opened.queries.end_transactions()
        assert await session.execute("SELECT * FROM t") == [(1,)]
        await session.execute("INSERT INTO t VALUES (2)")
        await session.commit()
    assert not any(node.raft.store._opened.queries._transactions for node in cluster.nodes)


@pytest.mark.parametrize("statements", [[], ["BEGIN", "SELECT 1"]])
async def test_cancelling_a_query_stops_it_on_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statements: list[str]
) -> None:
    monkeypatch.setattr(transactions, "_ROLLBACK_TIMEOUT_S", TIMEOUT_S)
    store = SqliteStore(tmp_path / "data.db")
    async with one_node(tmp_path, store) as raft, connected(raft.addr) as session:
        for sql in statements:
            await session.execute(sql)
        running = store._opened.writer.watchdog._watches
        endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x FROM n) SELECT count(*) FROM n"
        query = asyncio.create_task(session.execute(endless))
        while not running:
            await asyncio.sleep(0.01)
        query.cancel()
        while running:
            await asyncio.sleep(0.01)
        assert await session.execute("SELECT 2") == [(2,)]


async def test_a_snapshot_whose_first_answer_was_lost_is_not_used_again(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:

        async def read(read_index: int | None) -> tuple[list[tuple[int]], int]:
            query = write_session_query(b"id", "SELECT v FROM t", (), TIMEOUT_S, True, read_index, 0)
            return read_indexed_rows(await db.methods.query(query))

        await db.run("CREATE TABLE t (v)")
        assert await read(None) == ([], 1)
        await db.run("INSERT INTO t VALUES (7)")
        # Another node has answered the retry of the first read, at index 2.
        assert await read(2) == ([(7,)], 2)
        await db.run("DELETE FROM t")
        assert await read(2) == ([(7,)], 2)


async def test_a_failed_first_read_leaves_no_snapshot_open(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:
        with pytest.raises(Refused, match="no such table"):
            await db.methods.query(write_session_query(b"id", "SELECT v FROM t", (), TIMEOUT_S, True, None, 0))
        assert not db.store._opened.queries._transactions


async def test_a_last_row_id_out_of_range_does_not_stop_the_leader(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:
        (verdict,) = await db.prepare(write_request(b"id", 1, Action.BEGIN, begin=Begin(last_row_id=1 << 63)))
        assert isinstance(verdict, Refused) and verdict.code == "sqlite3.ProgrammingError"
