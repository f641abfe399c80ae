"""Every spelling of `BEGIN`, `COMMIT`, `ROLLBACK` and the savepoint statements, compared with `sqlite3`."""

import asyncio
import random
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Refused, dbapi
from raftify_ffi._sql.commands import write_statement
from raftify_ffi._sql.format import Action, write_request
from raftify_ffi._sql.legacy.statements import KnownStatement
from raftify_ffi._sql.syntax import Kind
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT
from support.sql.spellings import SAVEPOINT_NAMES, Spellings
from support.sql.store_driver import opened

INVALID = [
    *["COMMIT IMMEDIATE", "COMMIT t", "END TRANSACTION a b", "COMMIT TRANSACTION select", "COMM\u0131T", "BEGIN WORK"],
    *["BEGIN TRANSACTION IMMEDIATE DEFERRED", "ROLLBACK a", "ROLLBACK TO", "SAVEPOINT", "SAVEPOINT a b", "RELEASE 'a"],
    *["COMMIT INSERT INTO t VALUES (0)", "WITH x AS (SELECT 1) COMMIT"],
]


def outcome(db: Any, run: str, sql: str) -> object:
    try:
        getattr(db, run)(sql)
    except sqlite3.Error as error:
        return type(error), str(error), db.in_transaction
    return db.execute("SELECT v FROM t").fetchall(), db.in_transaction


@pytest.mark.parametrize("seed", [0])
async def test_a_connection_treats_each_spelling_as_sqlite3_does(tmp_path: Path, seed: int) -> None:
    choices = random.Random(seed)
    spell, choose = Spellings(choices), choices.choice

    def compare(addr: str) -> None:
        ours = dbapi.connect(f"raftify://{addr}", timeout=TIMEOUT, isolation_level=None)
        with closing(ours), closing(sqlite3.connect(":memory:", isolation_level=None)) as model:
            steps, names = [("execute", "CREATE TABLE t (v)")], choices.sample(SAVEPOINT_NAMES, 3)
            for number in range(400):
                if number % 20 == 0:  # neighbours have similar names
                    start = choices.randrange(len(SAVEPOINT_NAMES) - 1)
                    names = ["a", *SAVEPOINT_NAMES[start : start + 2]]
                name, mode = choose(names), choose(["", "IMMEDIATE", "EXCLUSIVE"])
                ends = [spell.begin(mode), spell.commit(), spell.rollback(), choose(INVALID)]
                savepoints = [spell.savepoint(name), spell.release(name), spell.rollback_to(name)]
                sql = choose([f"INSERT INTO t VALUES ({number})", choose(ends), choose(savepoints), choose(savepoints)])
                steps.append((choose(["execute"] * 9 + ["executescript"]), sql))
            for number, (run, sql) in enumerate(steps, start=1):
                assert outcome(ours, run, sql) == outcome(model, run, sql), steps[:number]

    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=600)) as raft:
        await asyncio.to_thread(compare, raft.addr)


async def test_a_transaction_named_immediate_takes_no_lock(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=600)) as raft:
        with closing(await asyncio.to_thread(dbapi.connect, f"raftify://{raft.addr}", 60)) as db:
            await asyncio.to_thread(db.execute, "BEGIN TRANSACTION immediate;;")
            await SqliteStore.on(raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
            assert db.in_transaction


@pytest.mark.parametrize("engine", ["pages", "statements"])
async def test_a_node_rejects_each_spelling_in_a_transaction(
    tmp_path: Path, request: pytest.FixtureRequest, engine: str
) -> None:
    if engine == "statements":
        request.getfixturevalue("sql_statements")
    spell = Spellings(random.Random(0))
    texts = [*INVALID, *(make() for make in (spell.begin, spell.commit, spell.rollback) for _ in range(12))]
    async with opened(tmp_path / "data.db", idle_timeout=600) as db:
        for sql, refused in zip(texts, await db.run(*texts)):
            assert isinstance(refused, Refused), sql
        await db.propose(write_request(b"id", 1, Action.BEGIN))
        for number, sql in enumerate(texts, start=2):
            (refused,) = await db.propose(write_request(b"id", number, Action.RUN, write_statement(sql, ())))
            assert isinstance(refused, Refused) and refused.data["in_transaction"], sql


@pytest.mark.parametrize(
    ("sql", "kind"), [("COMMIT TRANSACTION t", Kind.SCHEMA), ("COMMIT IMMEDIATE", Kind.COMMIT), ("END;", Kind.COMMIT)]
)
def test_the_statement_engine_skips_what_earlier_releases_skipped(sql: str, kind: Kind) -> None:
    assert KnownStatement(sql, "").syntax.kind is kind


async def test_a_script_may_have_each_spelling_of_begin_and_commit(tmp_path: Path) -> None:
    spell = Spellings(random.Random(0))
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=600)) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v)")
        for number in range(10):
            begin = f"{spell.begin()}\n; INSERT INTO t VALUES ({number});"
            for end in ("", spell.rollback(), "COMMIT INSERT INTO t VALUES (0)"):
                with pytest.raises(Refused):
                    await db.executescript(begin + end)
            await db.executescript(begin + spell.commit())
        with pytest.raises(Refused, match=r"no such savepoint: s \(line 2\)"):
            await db.executescript("BEGIN; SAVEPOINT s; INSERT INTO t VALUES (-1); COMMIT;\nROLLBACK TO s")
        async with db.begin() as tx:
            with pytest.raises(Refused, match=r"END is not allowed .* \(line 2\)") as refused:
                await tx.executescript("DELETE FROM t;\nEND TRANSACTION t")
            assert refused.value.committed is False and tx.active
        assert await db.query("SELECT v FROM t") == [(number,) for number in range(10)]
