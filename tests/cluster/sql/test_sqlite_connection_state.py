"""`changes()` and `last_insert_rowid()` have the values of `sqlite3` on every node, and `EXPLAIN` works in any call."""

from __future__ import annotations

import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlite_clusters import stores
from sqlite_store import Alone, opened

from raftify_ffi import RaftServiceClient, Refused
from raftify_ffi._sql.format import Action, read_answers, write_command, write_request
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters

TIMEOUT_S = 120.0
SCHEMA = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
    "CREATE TABLE child (id REFERENCES parent)",
    "CREATE TABLE seen (changes, row_id)",
    "CREATE VIEW state AS SELECT changes(), last_insert_rowid()",
]
WRITE = "INSERT INTO t (v) VALUES (1), (2), (3)"
RECORD = "INSERT INTO seen SELECT * FROM state"
#: Calls that may come between a write and a read of the counters.
BETWEEN = [
    [],
    ["SELECT * FROM t"],
    ["SELECT * FROM missing"],
    ["PRAGMA table_info(t)"],
    ["SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s"],
    ["UPDATE t SET v = 0 WHERE id < 3"],
    ["INSERT INTO t VALUES (1, 0)"],
    ["INSERT OR FAIL INTO t VALUES (NULL, 0), (NULL, 0), (1, 0)"],
    ["INSERT INTO missing VALUES (1)"],
    ["EXPLAIN SELECT 1"],
    ["EXPLAIN UPDATE t SET v = 1"],
    ["/* ; */ explain query plan WITH x AS (SELECT 1) DELETE FROM t"],
    ["EXPLAIN DROP TABLE t", "EXPLAIN DROP TABLE parent"],
    ["EXPLAIN DELETE FROM t", "SELECT * FROM missing", "EXPLAIN DELETE FROM missing"],
]


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "leader.db") as alone:
        await alone.run(SCHEMA)
        yield alone


async def interactive(db: Alone, *calls: list[str]) -> list[Any]:
    """Runs calls in one transaction, and commits it. Returns the rows of each call's last statement, or its error."""
    id = b"%d" % db.index
    commands = [(Action.RUN, write_command((sql, [()]) for sql in call)) for call in calls]
    requests = [(Action.BEGIN, b""), *commands, (Action.COMMIT, b"")]
    found = [(await db.propose(write_request(id, at, *one)))[0] for at, one in enumerate(requests, start=1)]
    return [read_answers(one)[-1] if isinstance(one, bytes) else one for one in found[1:-1]]


@pytest.mark.parametrize("between", BETWEEN, ids=str)
async def test_a_transaction_sees_the_connection_as_in_sqlite3(db: Alone, tmp_path: Path, between: list[str]) -> None:
    calls = [[WRITE], between or ["SELECT 1"], ["SELECT * FROM state"], [RECORD]]
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.executescript(";".join(["PRAGMA foreign_keys = ON", *SCHEMA, "BEGIN"]))
        for _ in range(4):
            for sql in (WRITE, *between):
                try:
                    plain.execute(sql).fetchall()
                except sqlite3.Error:
                    break
            expected = plain.execute("SELECT * FROM state").fetchall()
            plain.execute(RECORD)
            assert (await interactive(db, *calls))[2] == expected
        assert await db.ask("SELECT * FROM seen") == plain.execute("SELECT * FROM seen").fetchall()
    async with opened(tmp_path / "follower.db") as follower:
        for number, entry in enumerate(db.log):
            assert isinstance((await follower.replay(entry))[0], bytes)
            if number == 1:
                await follower.restart()
        assert follower.rows() == db.rows()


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


async def test_a_command_sees_the_same_changes_at_every_run(db: Alone) -> None:
    command = [WRITE, RECORD, "SELECT 1", RECORD, WRITE, RECORD]
    await db.run(command)
    await db.run(command, WRITE, command, command)
    assert await db.ask("SELECT changes FROM seen") == [(3,), (1,), (3,)] * 4


async def test_every_call_starts_with_the_same_connection(db: Alone) -> None:
    for before in (WRITE, WRITE, WRITE, "EXPLAIN DELETE FROM t", "INSERT INTO t VALUES (1, 0)"):
        await db.run(before, RECORD)
        await db.run(before)
        await interactive(db, [RECORD])
    assert await db.ask("SELECT * FROM seen") == [(0, 0)] * 10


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
    async with RaftServiceClient.connect(f"raftify://{cluster.leader.raft.addr}?timeout={TIMEOUT_S}") as client:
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
            rows = await caller.execute("EXPLAIN DELETE FROM stock WHERE item = ?", ["chair"], timeout=TIMEOUT_S)
            assert rows.columns[1] == "opcode" and rows[0][1] == "Init"
        *_, rows, size = await db.transaction(
            [*upsert, "CREATE TABLE u (v)", "EXPLAIN DELETE FROM u", "PRAGMA page_size"]
        )
        assert rows[0][1] == "Init" and size == [(4096,)]
        with pytest.raises(Refused, match=r"no such table: missing \(line 3\)"):
            await db.executescript("DELETE FROM stock;\nEXPLAIN SELECT 1;\nDELETE FROM missing;")
    for node in cluster.nodes:
        assert await SqliteStore.on(node.raft).query("SELECT * FROM stock", timeout=TIMEOUT_S) == [("chair", 8)]
