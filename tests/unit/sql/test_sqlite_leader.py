"""The leader runs each write before it is logged, and followers check their results. These tests need no cluster."""

import inspect
import sqlite3
import struct
import threading
import time
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidConfig, Refused
from raftify_ffi._apply.faults import is_node_fault
from raftify_ffi._sql.client.scripts import statements_of
from raftify_ffi._sql.commands import join_commands, write_query, write_statement
from raftify_ffi._sql.format import Action, read_answers, write_request
from raftify_ffi._sql.legacy.file import connect
from raftify_ffi._sql.legacy.functions import Functions
from raftify_ffi._sql.legacy.rules import QueryRules, WriteRules
from raftify_ffi.kit import SqliteStore
from support.sql.store_driver import Alone, copied, opened

LAST = 2**63 - 1
ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n)"


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "data.db") as alone:
        yield alone


@pytest.mark.parametrize(
    ("limit", "sql", "reason"),
    [
        ({"write_timeout": 3}, f"{ENDLESS} SELECT count(*) FROM n", "write_timeout"),
        ({"max_write_bytes": 1 << 20}, f"INSERT INTO t {ENDLESS} SELECT zeroblob(1000) FROM n", "max_write_bytes"),
        ({"max_write_memory": 8 << 20}, "INSERT INTO t SELECT length(hex(zeroblob(9000000)))", "too big"),
    ],
)
async def test_a_runaway_write_is_not_logged(tmp_path: Path, limit: Any, sql: str, reason: str) -> None:
    async with opened(tmp_path / "data.db", **limit) as db:
        db.index = 1
        await db.run("CREATE TABLE t (v)")
        first, runaway, last = await db.run("INSERT INTO t VALUES (1)", sql, "SELECT v FROM t")
        assert isinstance(runaway, Refused) and reason in str(runaway) and runaway.committed is False
        assert (first, last, len(db.log)) == ([], [(1,)], 3)


async def test_a_write_stops_at_its_deadline(db: Alone) -> None:
    (verdict,) = await db.prepare(write_statement(f"{ENDLESS} SELECT max(x) FROM n", ()), deadline=time.monotonic())
    assert "deadline" in str(verdict)


@pytest.mark.parametrize("value", [0, -1, "soon", None, True, float("nan")])
def test_limits_must_be_positive_numbers(value: Any) -> None:
    with pytest.raises(InvalidConfig, match="idle_timeout"):
        SqliteStore("data.db", idle_timeout=value)


@pytest.mark.usefixtures("sql_statements")
async def test_a_follower_notices_another_result_and_stops_if_it_cannot_apply(db: Alone, tmp_path: Path) -> None:
    await db.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)", "UPDATE t SET v = 2")
    create, insert, update = db.log
    async with opened(tmp_path / "follower.db") as follower:
        (failed,) = await follower.replay(insert)
        assert is_node_fault(failed) and follower.store._node.opened.file.applied == 0
        _, differs = await follower.replay(create, update)
        assert "another result" in str(differs) and not is_node_fault(differs)


async def test_a_retried_statement_of_a_transaction_runs_once(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)")
    insert = write_request(b"id", 2, Action.RUN, write_statement("INSERT INTO t VALUES (1)", ()))
    begin, commit = write_request(b"id", 1, Action.BEGIN), write_request(b"id", 3, Action.COMMIT)
    _, _, first, again, _ = await db.propose(begin, begin, insert, insert, commit)
    assert first == again and await db.ask("SELECT v FROM t") == [(1,)]


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        (f"INSERT OR REPLACE INTO plain VALUES ({LAST}, 'x'), (NULL, 'x')", "last row id"),
        ("SELECT fts3_tokenizer('simple')", "fts3_tokenizer"),
        ("INSERT INTO place SELECT * FROM /**/ main.[_raftify]", "belongs to the library"),
        ("CREATE TABLE temp.x (v)", "temporary"),
        ("CREATE TABLE x (v CHECK (sqlite_version(v)))", "wrong number of arguments"),
        ([f"INSERT INTO sqlite_sequence VALUES ('counted', {LAST})", "INSERT INTO counted VALUES (NULL)"], "full"),
        (["DELETE FROM plain", "PRAGMA foreign_keys = OFF", "DROP TABLE plain"], "start of the script"),
        (["BEGIN", "DELETE FROM plain"], "no COMMIT"),
    ],
)
@pytest.mark.usefixtures("sql_statements")
async def test_a_write_that_could_split_or_stop_the_nodes_is_rejected(db: Alone, sql: Any, reason: str) -> None:
    await db.run(
        "CREATE TABLE plain (id INTEGER PRIMARY KEY, name UNIQUE)",
        "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)",
        "CREATE TABLE place (id INTEGER PRIMARY KEY, applied INTEGER, version INTEGER, sqlite TEXT)",
    )
    (outcome,) = await db.run(sql)
    assert isinstance(outcome, Refused) and reason in str(outcome) and len(db.log) == 3


async def test_named_placeholders_take_a_list_on_every_python(db: Alone) -> None:
    sql = "SELECT :b, ?, $a, :b, ':c'"
    assert await db.run([(sql, [1, 2, 3])]) == [await db.ask(sql, 1, 2, 3)] == [[(1, 2, 3, 1, ":c")]]


async def test_a_column_that_cannot_be_computed_does_not_prevent_snapshots(db: Alone) -> None:
    alter = "ALTER TABLE t ADD COLUMN name AS (json_extract(doc, '$.name'))"
    assert await db.run("CREATE TABLE t (doc)", "INSERT INTO t VALUES ('')", alter) == [[]] * 3
    assert await copied(db)


async def test_a_dump_loads(db: Alone, tmp_path: Path) -> None:
    with closing(sqlite3.connect(":memory:")) as old:
        old.executescript("""
            CREATE TABLE album (id INTEGER PRIMARY KEY AUTOINCREMENT, artist REFERENCES artist);
            CREATE TABLE artist (id INTEGER PRIMARY KEY);
            INSERT INTO artist VALUES (1); INSERT INTO album VALUES (1, 1), (3, 1); DELETE FROM album WHERE id = 3;
            ANALYZE;
        """)
        dump = ["PRAGMA foreign_keys=OFF;", *old.iterdump()]
        old.executescript("CREATE VIRTUAL TABLE search USING fts5(v); INSERT INTO search VALUES ('a chair')")
        dump[-1:-1] = [
            "PRAGMA writable_schema=ON;",
            "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)"
            "VALUES('table','search','search',0,'CREATE VIRTUAL TABLE search USING fts5(v)');",
            *(line for line in old.iterdump() if "search_" in line),
            "PRAGMA writable_schema=OFF;",
        ]
    found = await db.run(statements_of("\n".join(dump)), "INSERT INTO album (artist) VALUES (1) RETURNING id")
    assert found == [[], [(4,)]]
    async with opened(tmp_path / "follower.db") as follower:
        await follower.replay(*db.log)
        assert await follower.ask("SELECT v FROM search('chair')") == [("a chair",)]


async def test_only_repeated_simple_queries_may_run_on_the_event_loop(db: Alone) -> None:
    for _ in range(3):
        answer = db.methods.query(write_query("SELECT length(printf('%.*c', ?, 'x'))", [1], 10.0))
        assert inspect.isawaitable(answer)
        await answer


async def test_a_write_reruns_only_the_watches_of_its_tables(db: Alone) -> None:
    await db.run(
        "CREATE TABLE a (id INTEGER PRIMARY KEY)",
        "CREATE TABLE b (id REFERENCES a ON DELETE CASCADE)",
        "CREATE TABLE c (id)",
        ["INSERT INTO a VALUES (1)", "INSERT INTO b VALUES (1)"],
    )
    watched = db.methods.watched
    assert watched.changed_by(3) is None
    for write, tokens in (("INSERT INTO c VALUES (1)", {2, 3}), ("DELETE FROM a WHERE id = 1", {1, 2, 3})):
        for token, sql in enumerate(("SELECT * FROM b", "SELECT 1 FROM a JOIN c USING (id)", "SELECT time()"), 1):
            watched.add(token, write_query(sql, (), 10.0))
            await db.ask(sql)
        await db.run(write)
        assert {token for (token,) in struct.iter_unpack("<Q", watched.changed_by(1))} == tokens


@pytest.mark.parametrize(
    ("sql", "row_ids"),
    [
        ("INSERT INTO t (v) VALUES (?)", [1, 2, 3]),
        ("INSERT INTO t (id) VALUES (?)", [7, 5, 9]),
        ("INSERT OR IGNORE INTO t (v) VALUES (? > 6)", [1, 2, None]),
        ("INSERT INTO t (v) VALUES (? > 6) ON CONFLICT (v) DO UPDATE SET v = v", [1, 2, None]),
    ],
)
async def test_batched_callers_get_their_own_row_ids(db: Alone, tmp_path: Path, sql: str, row_ids: list[Any]) -> None:
    await db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
    for _ in range(3):
        (result,) = await db.propose(join_commands([(write_statement(sql, [value]), 1) for value in (7, 5, 9)]))
        assert [rows.lastrowid for rows in read_answers(result)[1:]] == row_ids
        await db.run("DELETE FROM t")
    for entry in db.log:  # this follower has never seen the statement before
        async with opened(tmp_path / "follower.db") as follower:
            assert type((await follower.replay(entry))[0]) is bytes


@pytest.mark.usefixtures("sql_statements")
async def test_sqlite_calls_python_only_on_threads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On the main thread, `sqlite3` would swallow the exception of a signal handler."""
    threads: set[threading.Thread] = set()

    def recording(callback: Any) -> Any:
        return lambda *arguments: threads.add(threading.current_thread()) or callback(*arguments)

    for owner, name in ((Functions, "_checked"), (WriteRules, "authorize"), (QueryRules, "_authorize")):
        monkeypatch.setattr(owner, name, recording(getattr(owner, name)))
    async with opened(tmp_path / "data.db") as db:
        await db.run("CREATE TABLE t (v, r DEFAULT (random()))")
        for _ in range(5):
            for sql in ("INSERT INTO t (v) VALUES (1)", "INSERT INTO t VALUES (1, 2)", "UPDATE t SET v = date()"):
                assert await db.run(sql) == [[]]
            await db.ask("SELECT v FROM t")
    assert threads and threading.main_thread() not in threads


def test_every_connection_asks_for_full_syncs(tmp_path: Path) -> None:
    with closing(connect(tmp_path / "data.db")) as db:
        assert [db.execute(f"PRAGMA {name}").fetchone() for name in ("fullfsync", "checkpoint_fullfsync")] == [(1,)] * 2


async def test_a_snapshot_during_a_write_has_only_committed_rows(db: Alone, tmp_path: Path) -> None:
    await db.run("CREATE TABLE t (v)")
    (entry,) = await db.prepare(write_statement("INSERT INTO t VALUES (1)", ()))
    db.index += 1  # an entry that is not a command
    async with opened(tmp_path / "other.db") as other:
        await other.methods.restore_chunks(await copied(db))
        assert await other.ask("SELECT * FROM t") == await db.ask("SELECT * FROM t") == []
    await db.methods.discard()
    await db.replay(entry)
    assert await db.ask("SELECT * FROM t") == [(1,)]
