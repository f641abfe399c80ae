"""SQL writes under delayed requests, interrupts, malformed commands and competing writers."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from cluster import one_node
from msgspec import msgpack
from sqlite_store import Alone, copied, opened

from raftify_ffi import RaftServiceClient, RaftTimeout, Refused
from raftify_ffi.kit import SqliteStore
from raftify_ffi.kit._sqlite.format import Action, read_answers, with_header, write_request, write_statement

TIMEOUT_S = 120.0
BEGIN = write_request(b"id", 1, Action.BEGIN)
#: The number of commands that a client session may send after its oldest unanswered one.
SESSION_WINDOW = 1024


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "leader.db") as alone:
        yield alone


@pytest.fixture
async def follower(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "follower.db") as alone:
        yield alone


def connection_of(db: Alone) -> sqlite3.Connection:
    assert db.store._opened is not None
    return db.store._opened.file.db


async def test_a_delayed_begin_does_not_resume_a_transaction_on_a_new_leader(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)")
    await db.propose(BEGIN)  # request 2 ran on the previous leader
    (third,) = await db.propose(write_request(b"id", 3, Action.RUN, write_statement("INSERT INTO t VALUES (3)", ())))
    (commit,) = await db.propose(write_request(b"id", 4, Action.COMMIT))
    assert "leader changed" in str(third) and "leader changed" in str(commit)
    assert await db.run("SELECT * FROM t") == [[]]


async def test_a_snapshot_taken_during_the_first_transaction_can_be_restored(db: Alone, follower: Alone) -> None:
    db.index = follower.index = 5
    await db.propose(BEGIN)
    await follower.methods.restore_chunks(await copied(db))
    await follower.restart()
    assert await follower.run("SELECT 1") == [[(1,)]]


async def test_an_interrupt_while_a_statement_is_inspected_commits_nothing(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
    connection = connection_of(db)

    def decode(text: bytes) -> str:
        if text == b"Init":  # the first row of EXPLAIN
            connection.interrupt()
        return text.decode()

    connection.text_factory = decode
    (result,) = await db.run(["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"])
    assert isinstance(result, Refused)
    assert await db.ask("SELECT v FROM t") == [(1,)]


async def test_an_interrupt_does_not_hide_the_row_ids_of_a_table(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", "SELECT 1")
    connection = connection_of(db)
    connection.set_trace_callback(lambda sql: connection.interrupt() if "max(rowid)" in sql else None)
    await db.run("INSERT INTO t VALUES (1)")
    connection.set_trace_callback(None)
    (answer,) = await db.propose(with_header(write_statement("INSERT INTO t (rowid) VALUES (7)", ()), 1))
    assert read_answers(answer)[1].lastrowid == 7


async def test_malformed_commands_are_rejected(db: Alone) -> None:
    insert = "INSERT INTO t VALUES (?)"
    await db.run("CREATE TABLE t (v)", [(insert, [1])], [(insert, [2])])
    too_large = msgpack.encode([[insert, [2**63]]])
    too_deep = BEGIN[:2] + b"\x96" + BEGIN[3:] + b"\x91" * 200_000 + b"\x01"
    for command in (too_large, too_deep):
        assert isinstance((await db.propose(command))[0], Refused)


async def test_leading_whitespace_does_not_change_a_result(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", " INSERT INTO t VALUES (1)")
    (answer,) = await db.propose(with_header(write_statement("INSERT INTO t VALUES (1)", ()), 1))
    assert read_answers(answer)[1].lastrowid == 2


@pytest.mark.parametrize("sql", ["EXPLAIN SELECT * FROM f", "EXPLAIN QUERY PLAN PRAGMA recursive_triggers = ON"])
async def test_an_explain_that_depends_on_the_node_is_not_logged(db: Alone, sql: str) -> None:
    _, result, setting = await db.run("CREATE VIRTUAL TABLE f USING fts5(v)", sql, "PRAGMA recursive_triggers")
    assert isinstance(result, Refused) and "query()" in str(result)
    assert setting == [(0,)]


async def test_a_transaction_does_not_wait_for_writers_of_its_own_client(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "data.db", idle_timeout=TIMEOUT_S)
    async with one_node(tmp_path, store) as raft, RaftServiceClient.connect(raft.addr) as client:
        db = SqliteStore.on(client)
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT_S)
        async with db.begin(timeout=TIMEOUT_S / 4) as tx:
            writers = [
                asyncio.create_task(db.execute("INSERT INTO t VALUES (?)", [n], timeout=TIMEOUT_S)) for n in range(3)
            ]
            for _ in range(SESSION_WINDOW + 1):
                await tx.query("SELECT 1", timeout=TIMEOUT_S / 4)
            writers.pop().cancel()  # later writes of this client wait for its batch
            await tx.execute("INSERT INTO t VALUES ('first')")
        await asyncio.gather(*writers)
        assert await db.query("SELECT v FROM t LIMIT 3") == [("first",), (0,), (1,)]


async def test_a_repeated_commit_reports_the_outcome_of_the_first(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db, propose = SqliteStore.on(raft), type(raft)._propose_once

        async def lose_answer(*args: Any, **kwargs: Any) -> bytes:
            await propose(*args, **kwargs)
            raise RaftTimeout("the answer was lost", committed=None)

        with pytest.raises(Refused) as again:
            async with db.begin(timeout=TIMEOUT_S) as tx:
                await tx.execute("CREATE TABLE t (v)")
                monkeypatch.setattr(type(raft), "_propose_once", lose_answer)
                with pytest.raises(RaftTimeout):
                    await tx.commit()
        assert again.value.committed is None
        assert await db.query("SELECT * FROM t") == []
