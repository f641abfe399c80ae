"""`changes()` and `last_insert_rowid()` have the values of `sqlite3` on every node, and `EXPLAIN` works in any call."""

from pathlib import Path

import pytest

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.sql.clusters import stores
from support.sql.connection_state import RECORD, WRITE, interactive
from support.sql.connection_state import db as db
from support.sql.store_driver import Alone, opened


@pytest.mark.parametrize("module", ["fts4", "fts5"])
@pytest.mark.usefixtures("sql_statements")
async def test_flushing_a_full_text_index_keeps_the_counters(db: Alone, tmp_path: Path, module: str) -> None:
    trigger = "CREATE TRIGGER copy AFTER INSERT ON t BEGIN INSERT INTO search VALUES (new.v); END"
    await db.run([f"CREATE VIRTUAL TABLE search USING {module}(v)", trigger])
    await interactive(
        db, [WRITE], [RECORD], ["INSERT INTO t VALUES (9, 9)"], [RECORD], ["UPDATE t SET v = 0"], [RECORD]
    )
    assert await db.ask("SELECT * FROM seen") == [(3, 3), (1, 9), (4, 2)]
    async with opened(tmp_path / "follower.db") as follower:
        await follower.replay(*db.log)
        assert await follower.ask("SELECT * FROM seen") == [(3, 3), (1, 9), (4, 2)]


@pytest.mark.usefixtures("sql_statements")
async def test_an_explain_that_followers_cannot_repeat_ends_its_transaction(db: Alone) -> None:
    _, refused = await interactive(db, [WRITE], ["EXPLAIN DELETE FROM _raftify"])
    assert isinstance(refused, Refused) and "outside the transaction" in str(refused)
    assert await db.ask("SELECT * FROM t") == []


@pytest.mark.parametrize("sql", ["EXPLAIN SELECT 1", "explain DELETE FROM t", "PRAGMA main.page_size"])
@pytest.mark.usefixtures("sql_statements")
async def test_the_leader_answers_a_read_that_cannot_be_logged(db: Alone, sql: str) -> None:
    before = len(db.log)
    _, rows, _ = await db.run(WRITE, sql, WRITE)
    assert rows[0][:2] == ((4096,) if "page_size" in sql else (0, "Init"))
    assert len(db.log) == before + 2 and await db.ask("SELECT count(*) FROM t") == [(6,)]


async def test_upserts_and_explain_on_three_nodes(raft_cluster: RaftClusters, tmp_path: Path) -> None:
    cluster = await raft_cluster(stores(tmp_path), verify_results=True)
    upsert = [
        ("UPDATE stock SET number = number + 1 WHERE item = ?", ["chair"]),
        ("INSERT INTO stock SELECT ?, 1 WHERE changes() = 0", ["chair"]),
    ]
    async with RaftServiceClient.connect(f"raftify://{cluster.leader.raft.addr}?timeout={TIMEOUT}") as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE stock (item PRIMARY KEY, number)")
        for follower in cluster.followers:
            for _ in range(3):
                await db.transaction(upsert)
            await follower.restart()
        async with db.begin() as tx:
            for statement in upsert:
                await tx.execute(*statement)
        for caller in (db, SqliteStore.on(cluster.followers[0].raft)):
            rows = await caller.execute("EXPLAIN DELETE FROM stock WHERE item = ?", ["chair"], timeout=TIMEOUT)
            assert rows.columns[1] == "opcode" and rows[0][1] == "Init"
        *_, rows, size = await db.transaction(
            [*upsert, "CREATE TABLE u (v)", "EXPLAIN DELETE FROM u", "PRAGMA page_size"]
        )
        assert rows[0][1] == "Init" and size == [(4096,)]
        with pytest.raises(Refused, match=r"no such table: missing \(line 3\)"):
            await db.executescript("DELETE FROM stock;\nEXPLAIN SELECT 1;\nDELETE FROM missing;")
    for node in cluster.nodes:
        assert await SqliteStore.on(node.raft).query("SELECT * FROM stock", timeout=TIMEOUT) == [("chair", 8)]
