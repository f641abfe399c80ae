"""Read transactions and cancelled queries, as the DB-API module and the shell use them."""

import asyncio
import sys
from pathlib import Path

import pytest

from raftify_ffi import Refused
from raftify_ffi._sql.client import attempts
from raftify_ffi._sql.commands import write_session_query
from raftify_ffi._sql.format import CANCEL_PREFIX, ID_BYTES, Action, Begin, read_indexed_rows, write_request
from raftify_ffi._sql.node import queries
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until
from support.sql.sessions import ENDLESS, connected
from support.sql.store_driver import opened


@pytest.mark.parametrize("statements", [[], ["BEGIN", "SELECT 1"]])
async def test_cancelling_a_query_stops_it_on_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statements: list[str]
) -> None:
    monkeypatch.setattr(attempts, "_ROLLBACK_TIMEOUT_S", TIMEOUT)
    store = SqliteStore(tmp_path / "data.db")
    async with one_node(tmp_path, store) as raft, connected(raft.addr) as session:
        for sql in statements:
            await session.execute(sql)
        running = store._node.opened.queries._watchdog._watches
        query = asyncio.create_task(session.execute(f"{ENDLESS} SELECT count(*) FROM n"))
        await until(lambda: running)
        query.cancel()
        await until(lambda: not running)
        assert await session.execute("SELECT 2") == [(2,)]


async def test_a_snapshot_whose_first_answer_was_lost_is_not_used_again(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:

        async def read(read_index: int | None) -> tuple[list[tuple[int]], int]:
            query = write_session_query(b"id", "SELECT v FROM t", (), TIMEOUT, True, read_index, 0)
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
            await db.methods.query(write_session_query(b"id", "SELECT v FROM t", (), TIMEOUT, True, None, 0))
        assert not db.store._node.opened.queries._transactions


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts temporary files")
async def test_a_query_cannot_fill_the_disk_with_temporary_files(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=1 << 20) as db:
        query = write_session_query(b"id", f"{ENDLESS} SELECT randomblob(99) FROM n ORDER BY 1", (), 60, False, None, 0)
        with pytest.raises(Refused, match="temporary files exceeded max_write_bytes"):
            await db.methods.query(query)


async def test_a_last_row_id_out_of_range_does_not_stop_the_leader(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:
        (verdict,) = await db.prepare(write_request(b"id", 1, Action.BEGIN, begin=Begin(last_row_id=1 << 63)))
        assert isinstance(verdict, Refused) and verdict.code == "sqlite3.ProgrammingError"


async def test_slow_queries_do_not_block_others_and_start_again_when_a_thread_is_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queries, "_MAX_THREADS", 1)
    monkeypatch.setattr(queries, "_SLOW_QUERY_S", 0.1)
    ids = [bytes([number]) * ID_BYTES for number in range(3)]
    async with opened(tmp_path / "data.db") as db:
        await db.run("CREATE TABLE t (v)")
        sql = f"{ENDLESS} SELECT count(*) FROM n"
        asked = (db.methods.query(write_session_query(id, sql, (), 3600, False, None, 0)) for id in ids)
        slow = [asyncio.ensure_future(one) for one in asked]
        await until(lambda: len(db.store._node.opened.queries._slow_threads._queue) == 2)
        monkeypatch.setattr(queries, "_SLOW_QUERY_S", TIMEOUT)
        assert await db.ask("SELECT 1") == [(1,)]
        for id, task in zip(ids, slow):
            assert not task.done()
            db.methods.query(CANCEL_PREFIX + id)
            with pytest.raises(Refused, match="was cancelled"):
                await task


async def test_a_statement_that_is_slow_with_some_parameters_stays_fast_with_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queries, "_MAX_THREADS", 1)
    monkeypatch.setattr(queries, "_SLOW_QUERY_S", 0.01)
    sql = f"{ENDLESS} SELECT count(*) FROM (SELECT * FROM n LIMIT ?)"
    async with opened(tmp_path / "data.db") as db:
        await db.run("CREATE TABLE t (v)")

        def count(number: int, limit: int) -> asyncio.Future[bytes]:
            query = write_session_query(bytes([number]) * ID_BYTES, sql, (limit,), 3600, False, None, 0)
            return asyncio.ensure_future(db.methods.query(query))

        slow = [count(number, limit=-1) for number in range(2)]
        await until(lambda: db.store._node.opened.queries._slow_threads._queue)
        monkeypatch.setattr(queries, "_SLOW_QUERY_S", TIMEOUT)
        assert await asyncio.wait_for(count(2, limit=1), TIMEOUT)
        assert all(task.cancel() for task in slow)
        await asyncio.wait(slow)


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_cancelling_the_task_of_a_query_stops_its_sql(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_transaction: bool
) -> None:
    monkeypatch.setattr(queries, "_MAX_THREADS", 1)
    monkeypatch.setattr(queries, "_SLOW_QUERY_S", 0.01)
    async with opened(tmp_path / "data.db") as db:
        database, sql = db.methods.opened, f"{ENDLESS} SELECT count(*) FROM n"
        asked = (write_session_query(bytes([n]) * ID_BYTES, sql, (), None, in_transaction, None, 0) for n in range(3))
        tasks = [asyncio.ensure_future(db.methods.query(one)) for one in asked]
        await until(lambda: database.queries._slow_threads.locked() and database.watchdog._watches)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await until(lambda: not (database.queries._slow_threads.locked() or database.queries._threads.locked()))
        assert not database.watchdog._watches and not database.queries._transactions
        assert await db.ask("SELECT 1") == [(1,)]
