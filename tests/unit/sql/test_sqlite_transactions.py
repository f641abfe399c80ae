"""Interactive SQL transactions on real nodes."""

import asyncio
from pathlib import Path

import pytest

from raftify_ffi import Refused, connect_blocking
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.plugins.deadlines import times_out
from support.polling import TIMEOUT


async def test_writers_wait_in_order_and_queries_see_only_committed_rows(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", idle_timeout=TIMEOUT)) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")

        async def write(value: int) -> None:
            async with db.begin(timeout=TIMEOUT) as tx:
                await tx.execute("INSERT INTO t (v) VALUES (?)", [value])

        async with db.begin() as tx:
            assert (await tx.execute("INSERT INTO t (v) VALUES (0)")).lastrowid == 1
            writers = [asyncio.create_task(write(value)) for value in range(1, 6)]
            assert await tx.query("SELECT v FROM t") == [(0,)]
            assert await db.query("SELECT v FROM t") == []
            await raft.snapshot()
            late = "INSERT INTO t (v) VALUES ('late')"
            locked = await times_out(
                lambda limit: db.execute(late, timeout=limit), Refused, "database is locked", first=1.0
            )
            assert locked.committed is False
            writers.pop(2).cancel()
        await asyncio.gather(*writers)
        assert await db.query("SELECT v FROM t ORDER BY id") == [(0,), (1,), (2,), (4,), (5,)]
        inserts = await asyncio.gather(*(db.execute("INSERT INTO t (v) VALUES (?)", [n]) for n in range(20)))
        assert {rows.lastrowid: n for n, rows in enumerate(inserts)} == dict(
            await db.query("SELECT * FROM t WHERE id > 5")
        )


@pytest.mark.usefixtures("sql_statements")
async def test_an_idle_or_oversized_transaction_is_rolled_back(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "data.db", idle_timeout=1, max_transaction_size=1000)
    async with one_node(tmp_path, store) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (v)")
        idle = await db.begin(timeout=TIMEOUT)
        await idle.execute("INSERT INTO t VALUES ('idle')")
        await db.execute("INSERT INTO t VALUES ('waited')", timeout=TIMEOUT)
        with pytest.raises(Refused, match="idle_timeout") as ended:
            await idle.commit()
        assert ended.value.committed is False and not idle.active
        with pytest.raises(Refused, match="earlier error"):
            async with db.begin() as tx:
                with pytest.raises(Refused, match="max_transaction_size"):
                    await tx.execute("INSERT INTO t VALUES (?)", ["x" * 1000])
        assert await db.query("SELECT v FROM t") == [("waited",)]


async def test_the_blocking_form_commits_or_rolls_back(tmp_path: Path) -> None:
    def use(addr: str) -> list[tuple[int]]:
        with connect_blocking(addr) as client:
            db = SqliteStore.on(client)
            with db.begin(timeout=TIMEOUT) as tx:
                tx.execute("CREATE TABLE t (v)")
                tx.executemany("INSERT INTO t VALUES (?)", [[1], [2]])
                tx.executescript("SAVEPOINT s; DELETE FROM t; ROLLBACK TO s")
                assert tx.query("PRAGMA table_info(t)")[0][1] == "v"
            with pytest.raises(KeyError), db.begin() as tx:
                assert [name for _, name, _ in tx.query("PRAGMA database_list") if name != "temp"] == ["main"]
                tx.execute("DELETE FROM t")
                raise KeyError
            return db.query("SELECT v FROM t")

    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        assert await asyncio.to_thread(use, raft.addr) == [(1,), (2,)]
