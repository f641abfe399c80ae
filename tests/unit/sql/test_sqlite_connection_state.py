"""`changes()` and `last_insert_rowid()` have the values of `sqlite3` on every node, and `EXPLAIN` works in any call."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from support.sql.connection_state import RECORD, SCHEMA, WRITE, interactive
from support.sql.connection_state import db as db
from support.sql.store_driver import Alone, opened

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
