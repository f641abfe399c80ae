"""Commands that the tasks of one program send to an `SqliteStore` at the same time, and that go as one (`raftify_ffi/_sql/client/calls.py`)."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, RaftTimeout, connect_blocking
from raftify_ffi._sql.client import calls as _calls
from raftify_ffi._sql.client.database import Database
from raftify_ffi._sql.commands import join_commands, read_command, write_command
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.sql.batching import Answering, done, together


async def test_a_command_that_fails_does_so_for_its_own_caller_alone(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db"), max_proposal_size=10_000) as raft:
        db = SqliteStore.on(raft)
        await db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
        for start in (0, 1000):
            found = await together(
                db.execute("INSERT INTO t VALUES (?, 'a')", [start]),
                db.execute("INSERT INTO t VALUES (?, 'a')", [start + 1]),
                db.execute("INSERT INTO missing VALUES (1)"),
                db.execute("INSERT INTO t VALUES (?, ?)", [start + 2, "x" * 20_000]),
                db.execute("INSERT INTO t VALUES (?, ?)", [start + 3, object()]),
                db.transaction([f"INSERT INTO t (id) VALUES ({start + 4})", "INSERT INTO t VALUES (5, 5, 5)"]),
                *(
                    db.execute("INSERT INTO t VALUES (?, ?)", [start + one, "x" * 4_000 + str(one)])
                    for one in (6, 7, 8)
                ),
            )
            codes = [getattr(one, "code", None) or type(one).__name__ for one in found]
            assert codes[1:6] == [
                "sqlite3.IntegrityError",
                "sqlite3.OperationalError",
                "ProposalTooLarge",
                "InvalidArgument",
                "sqlite3.OperationalError",
            ]
            assert (codes[0], codes[6:]) == ("Rows", ["Rows"] * 3)
            assert await db.query("SELECT id FROM t") == [(start + one,) for one in (0, 6, 7, 8)]
            await db.execute("DELETE FROM t")


ALONE = [
    # Both would be there if the constraint were checked at their common end.
    (
        ["CREATE TABLE t (id INTEGER PRIMARY KEY, other REFERENCES t DEFERRABLE INITIALLY DEFERRED)"],
        ["INSERT INTO t VALUES (1, 2)", "INSERT INTO t VALUES (2, 1)"],
        [],
    ),
    (
        [
            "CREATE TABLE t (id INTEGER PRIMARY KEY)",
            "CREATE TABLE log (id, last DEFAULT (last_insert_rowid()))",
            "CREATE TRIGGER x AFTER INSERT ON t BEGIN INSERT INTO log (id) VALUES (new.id); END",
        ],
        ["INSERT INTO t VALUES (NULL)", "INSERT INTO log (id) VALUES (0)"],
        [(1, 1), (0, 0), (2, 2), (0, 0)],
    ),
    (
        ["CREATE TABLE t (id INTEGER PRIMARY KEY)", "CREATE TABLE log (id, changed DEFAULT (changes ( ) ))"],
        ["INSERT INTO t VALUES (NULL), (NULL), (NULL)", "INSERT INTO log (id) VALUES (0)"],
        [(0, 0), (0, 0)],
    ),
    (
        ["CREATE TABLE t (id INTEGER PRIMARY KEY)", "CREATE TABLE log (id, last)"],
        ["INSERT INTO t VALUES (NULL)", 'INSERT INTO log VALUES (0, "last_insert_rowid" ())'],
        [(0, 0), (0, 0)],
    ),
]


@pytest.mark.parametrize(("tables", "commands", "rows"), ALONE)
async def test_a_command_never_notices_those_of_other_callers(
    tmp_path: Path, tables: list[str], commands: list[str], rows: list[Any]
) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db = SqliteStore.on(raft)
        await db.transaction(tables)
        await together(*map(db.execute, commands), *map(db.execute, commands))
        assert await db.query(f"SELECT * FROM {'log' if len(tables) > 1 else 't'}") == rows


async def test_threads_insert_at_once(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE t (v UNIQUE)")

        def insert() -> list[int]:
            with connect_blocking(raft.addr) as client, ThreadPoolExecutor(20) as threads:
                db = SqliteStore.on(client)
                done = threads.map(lambda number: db.execute("INSERT INTO t VALUES (?)", [number]).rowcount, range(200))
                return list(done)

        assert await asyncio.to_thread(insert) == [1] * 200
        assert await SqliteStore.on(raft).query("SELECT count(*) FROM t") == [(200,)]


async def test_all_database_objects_of_a_client_share_its_commands() -> None:
    cluster = Answering(done)
    for _ in range(2):
        await together(*(Database(cluster).execute("DELETE FROM t") for _ in range(10)))
    assert cluster.sent == [1, 9, 10]


async def test_what_nobody_knows_is_told_to_all_and_nothing_is_sent_again() -> None:
    def answer(count: int) -> bytes:
        if count > 2:
            raise RaftTimeout("late", committed=None)
        return done(count)

    cluster = Answering(answer)
    db = Database(cluster)
    found = await together(*(db.execute("DELETE FROM t") for _ in range(4)))
    assert [type(one).__name__ for one in found] == ["Rows", "RaftTimeout", "RaftTimeout", "RaftTimeout"]
    assert cluster.sent == [1, 3]


async def test_calls_with_other_deadlines_go_by_themselves_and_wrong_ones_are_refused() -> None:
    cluster = Answering(done)
    db = Database(cluster)
    await together(*(db.execute("DELETE FROM t", timeout=number % 3 + 1) for number in range(30)))
    assert set(cluster.timeouts) == {1, 2, 3}
    with pytest.raises(InvalidArgument, match="timeout"):
        await db.execute("DELETE FROM t", timeout=[])  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("sql", "may"),
    [
        ("INSERT INTO t VALUES (?)", True),
        (" \n replace into t values (1);", True),
        ("UPDATE changes SET v = (SELECT 5)", True),
        ("DELETE FROM t RETURNING v", False),
        ("UPDATE t SET v = changes()", False),
        ("UPDATE t SET v = changes /* */ ()", False),
        ("SELECT 1", False),
        ("CREATE TABLE t (v)", False),
        ("WITH x AS (SELECT 1) INSERT INTO t SELECT * FROM x", False),
    ],
)
def test_statements_that_may_share_a_command(sql: str, may: bool) -> None:
    assert _calls._may_batch(sql) is may


def test_commands_of_any_size_are_joined() -> None:
    for count in (1, 15, 16, 65_536):
        command = write_command([("DELETE FROM t", [()])] * count)
        assert len(read_command(join_commands([(command, count), (command, count)]))) == 1 + 2 * count
