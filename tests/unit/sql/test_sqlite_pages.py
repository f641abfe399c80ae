"""One node that logs SQL as pages."""

import asyncio
import dataclasses
import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidConfig,
    QuotaExceeded,
    RaftServiceClient,
    Refused,
    dbapi,
)
from raftify_ffi._apply.faults import LocalFault
from raftify_ffi._sql.node.pages.native import Writer
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT
from support.sql.clusters import pages_of
from support.sql.store_driver import copied, opened

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


async def test_a_commit_continues_while_its_client_is_between_two_attempts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slow_entry(writer: Writer, next_entry: Any = Writer.next_entry) -> Any:
        time.sleep(0.01)  # the fragments outlast the client's first attempt
        return next_entry(writer)

    monkeypatch.setattr(Writer, "next_entry", slow_entry)
    store = SqliteStore(tmp_path / "data.db", idle_timeout=TIMEOUT)
    async with (
        one_node(tmp_path, store, max_proposal_size=64 << 10) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        db = SqliteStore.on(client)
        async with db.begin(timeout=TIMEOUT) as tx:
            await tx.execute("CREATE TABLE t AS SELECT randomblob(6e6) AS v", timeout=TIMEOUT)
            sample = await tx.execute("SELECT substr(v, -16) FROM t", timeout=TIMEOUT)  # a replay would differ
        assert await db.query("SELECT substr(v, -16) FROM t", timeout=TIMEOUT) == sample


async def test_an_entry_for_other_pages_is_a_local_fault(tmp_path: Path) -> None:
    async with opened(tmp_path / "leader.db") as leader, opened(tmp_path / "follower.db") as follower:
        await leader.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
        (outcome,) = await follower.replay(leader.log[1])
        assert isinstance(outcome, LocalFault) and "builds on" in str(outcome)


async def test_a_long_statement_stays_within_the_memory_limit(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_memory=4 << 20) as db:
        (outcome,) = await db.run(f"CREATE TABLE t AS SELECT 1 IN ({'1,' * 300_000}1)")
        assert isinstance(outcome, Refused) and "max_write_memory" in str(outcome)


@pytest.mark.parametrize("has_pages", [False, True])
async def test_a_node_does_not_start_if_on_connect_raises(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_pages: bool
) -> None:
    with monkeypatch.context() as older:
        if not has_pages:
            older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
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
            await db.query("SELECT 1", timeout=TIMEOUT)
        divisor = 1
        assert await db.query("SELECT 1", timeout=TIMEOUT) == [(1,)]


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


def run_in_autocommit_mode(addr: str, sql: str, parameters: list[Any]) -> None:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=TIMEOUT, isolation_level=None)) as db:
        db.execute(sql, parameters)


async def test_the_quota_limits_a_single_transaction(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db, insert = SqliteStore.on(raft), f"{NUMBERS} INSERT INTO t SELECT zeroblob(100000) FROM n"
        exceeded = partial(pytest.raises, QuotaExceeded, match="would exceed its state quota of 1.0 MiB")
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        await db.execute(insert, [40], timeout=TIMEOUT)
        await raft.set_state_quota(1 << 20, timeout=TIMEOUT)
        with pytest.raises(QuotaExceeded):
            await db.execute(insert, [1], timeout=TIMEOUT)
        await db.execute("DELETE FROM t WHERE rowid > 30", timeout=TIMEOUT)
        await db.execute("VACUUM", timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT) as tx:
            await tx.execute("DELETE FROM t WHERE rowid > 20", timeout=TIMEOUT)
        await db.execute("DELETE FROM t WHERE rowid > 5", timeout=TIMEOUT)

        for rows in (10, -1):  # the first fits into free pages, and the second never ends
            with exceeded() as caught:
                await db.execute(insert, [rows], timeout=TIMEOUT)
            assert caught.value.committed is False
        with exceeded():
            async with db.begin(timeout=TIMEOUT) as tx:
                for _ in range(10):
                    await tx.execute(insert, [1], timeout=TIMEOUT)
        with pytest.raises(sqlite3.OperationalError, match="would exceed its state quota"):
            await asyncio.to_thread(run_in_autocommit_mode, raft.addr, insert, [10])
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT) == [(5,)]

        await db.transaction([(insert, [9]), "DELETE FROM t WHERE rowid <= 5"], timeout=TIMEOUT)
        calls = (db.execute("INSERT INTO t VALUES (zeroblob(?))", [size], timeout=TIMEOUT) for size in (1, 10**6, 1))
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert [isinstance(one, QuotaExceeded) for one in outcomes] == [False, True, False]
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT) == [(11,)]


@pytest.mark.parametrize(("name", "value"), [("switch_version", 2), ("prepare_step", None), ("format", 2)])
async def test_a_switch_needs_the_last_version_the_prepare_step_and_format_3(
    tmp_path: Path, name: str, value: Any
) -> None:
    class Store(SqliteStore):
        def __raftify_store__(self) -> Any:
            store = super().__raftify_store__()
            store.facts = dataclasses.replace(store.facts, requested_format=2)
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
