"""The commands of an `SqliteStore`, without a cluster: what they come to in batches, alone, after a restart and on a thread."""

import asyncio
import enum
import os
import sqlite3
import subprocess
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import DirectoryInUse, InvalidArgument, InvalidConfig, Refused, WrongDirectory
from raftify_ffi._sql.client.scripts import statements_of
from raftify_ffi._sql.commands import write_command, write_query
from raftify_ffi._sql.controls import NO_TRANSACTION
from raftify_ffi._sql.format import read_answers
from raftify_ffi._sql.legacy import copies as _copies
from raftify_ffi.kit import Rows, SqliteStore
from support.sql.store_driver import TIME, Alone, copied, opened

LAST = 2**63 - 1


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "data.db") as alone:
        yield alone


def texts(outcomes: list[Any]) -> list[Any]:
    return [f"{one.code}: {one}" if isinstance(one, Refused) else one for one in outcomes]


STORY: list[Any] = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE, at DEFAULT CURRENT_TIMESTAMP, r DEFAULT (random()))",
    "CREATE TABLE log (text, last, changed)",
    "INSERT INTO t (v) VALUES ('a')",
    # The state of the connection belongs to one command.
    "INSERT INTO log VALUES ('first', last_insert_rowid(), changes())",
    ["INSERT INTO t (v) VALUES ('b')", "INSERT INTO log VALUES ('second', last_insert_rowid(), changes())"],
    # These end the transaction, and with it that of a batch.
    "INSERT OR ROLLBACK INTO t (v) VALUES ('a')",
    "INSERT INTO t (v) VALUES ('c')",
    "CREATE TRIGGER no BEFORE DELETE ON t BEGIN SELECT RAISE(ROLLBACK, 'stays'); END",
    "INSERT INTO t (v) VALUES ('d')",
    "DELETE FROM t",
    # All of a command, or nothing.
    ["INSERT INTO t (v) VALUES ('e')", "INSERT INTO t (v) VALUES ('a')"],
    ["INSERT INTO t (v) VALUES (hex(randomblob(4)))", "SELECT count(*), random() FROM t"],
    # The parent comes too late: each command is checked at its own end.
    "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
    "CREATE TABLE child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO child VALUES (1)",
    "INSERT INTO parent VALUES (1)",
    ["INSERT INTO child VALUES (2)", "INSERT INTO parent VALUES (2)"],
    "DELETE FROM parent WHERE id = 1",
    "DELETE FROM parent WHERE id = 2",
    "SELECT total(id) FROM parent",
    "CREATE INDEX by_v ON t (v)",
    "CREATE VIEW some AS SELECT v FROM t WHERE id > 1 -- so it is",
    "ALTER TABLE child ADD COLUMN more DEFAULT 5",
    "COMMIT",
    "SELECT changes()",
    "WITH x AS (SELECT 'f' AS v) INSERT INTO t (v) SELECT v FROM x",
    ["UPDATE t SET v = v || '!' WHERE at > datetime('now', '-1 hour')", "SELECT changes(), julianday('now')"],
    ["DROP TABLE log", "CREATE TABLE log (other)", "INSERT INTO log VALUES (last_insert_rowid())"],
    "INSERT INTO log VALUES (5, 6)",
]


async def test_a_write_has_the_same_result_in_a_batch_and_on_a_follower_that_restarts(tmp_path: Path) -> None:
    async with opened(tmp_path / "batch.db") as db:
        together = texts(await db.run(*STORY)), db.rows()
    assert [str(one) for one in together[0] if isinstance(one, str)] == [
        "sqlite3.IntegrityError: UNIQUE constraint failed: t.v",
        "sqlite3.IntegrityError: stays",
        "sqlite3.IntegrityError: UNIQUE constraint failed: t.v",
        "sqlite3.IntegrityError: FOREIGN KEY constraint failed",
        "sqlite3.IntegrityError: FOREIGN KEY constraint failed",
        f"sqlite3.NotSupportedError: {NO_TRANSACTION}",
        "sqlite3.OperationalError: table log has 1 columns but 2 values were supplied",
    ]
    for name, size in (("restarted.db", 1), ("batched.db", 100)):
        for start in range(0, len(db.log), size):
            async with opened(tmp_path / name) as follower:
                assert {type(one) for one in await follower.replay(*db.log[start : start + size])} == {bytes}
        assert follower.rows() == together[1]


async def test_a_snapshot_is_the_state_of_its_index_while_commands_go_on(db: Alone, tmp_path: Path) -> None:
    await db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, v)", *["INSERT INTO t (v) VALUES (randomblob(3000))"] * 300)
    index, before = db.index, db.rows()
    db.methods.reached(index)
    copy = db.methods.snapshot()
    await db.run("DELETE FROM t WHERE id < 100", "INSERT INTO t (v) VALUES ('later')")
    pieces = []
    async for piece in copy:
        await db.run("INSERT INTO t (v) VALUES ('later')")
        pieces.append(piece)
    await copy.aclose()
    async with opened(tmp_path / "other.db") as other:
        await other.run("CREATE TABLE before (v)")
        with closing(sqlite3.connect(other.path)) as reading:  # the shell has it open
            reading.execute("BEGIN")
            reading.execute("SELECT * FROM before").fetchall()
            await other.methods.restore_chunks(iter(pieces))
            assert reading.execute("SELECT * FROM before").fetchall() == []
        assert other.rows() == before
        other.index = index
        await other.run("INSERT INTO t (v) VALUES ('next')")
    async with opened(tmp_path / "other.db") as other:
        assert other.index == index + 1, "a restart replays nothing"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["data.db", "data.db-shm", "data.db-wal", "other.db"]


@pytest.mark.parametrize("has_read", [False, True], ids=["has only opened it", "has read it"])
@pytest.mark.usefixtures("sql_statements")
async def test_an_empty_file_is_filled_beside_another_program_that(db: Alone, tmp_path: Path, has_read: bool) -> None:
    await db.run("CREATE TABLE t (v)", *["INSERT INTO t VALUES (randomblob(3000))"] * 100)
    async with opened(tmp_path / "other.db") as other:
        with closing(sqlite3.connect(other.path)) as reading:
            if has_read:
                assert reading.execute("SELECT count(*) FROM sqlite_master").fetchone() == (1,)
            await other.methods.restore_chunks(await copied(db))
            assert reading.execute("SELECT count(*) FROM t").fetchone() == (100,)
        assert other.rows() == db.rows()
        other.index = db.index
        assert await other.run("INSERT INTO t VALUES (1)") == [[]]


async def test_a_query_waits_until_an_empty_file_is_filled(db: Alone, tmp_path: Path) -> None:
    await db.run("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
    pieces, asked = await copied(db), threading.Event()

    def given() -> Iterator[bytes]:
        asked.wait()
        yield from pieces

    async with opened(tmp_path / "other.db") as other:
        filling = asyncio.create_task(other.methods.restore_chunks(given()))
        await asyncio.sleep(0)
        asking = asyncio.create_task(other.ask("SELECT count(*) FROM t"))
        await asyncio.sleep(0)
        asked.set()
        assert await asking == [(1,)]
        await filling


@pytest.mark.usefixtures("sql_statements")
async def test_a_node_that_is_killed_while_its_file_is_filled_begins_with_an_empty_one(
    db: Alone, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await db.run("CREATE TABLE t (v)", *["INSERT INTO t VALUES (randomblob(3000))"] * 300)
    pieces, killed = await copied(db), tmp_path / "killed"
    killed.mkdir()
    sync = _copies.OpenFile.sync

    def keep(file: Any) -> None:
        """Keeps what a program that is killed in the middle would leave."""
        if (tmp_path / "other.db-journal").exists() and not any(killed.iterdir()):
            # Another process copies: when this one closes the file, it loses SQLite's locks.
            subprocess.run(["cp", *tmp_path.glob("other.db*"), killed], check=True)
        sync(file)

    monkeypatch.setattr(_copies, "_PAGES_PER_STEP", 100)
    async with opened(tmp_path / "other.db") as other:
        with monkeypatch.context() as changed:
            changed.setattr(_copies.OpenFile, "sync", keep)
            await other.methods.restore_chunks(pieces)
    assert (killed / "other.db-journal").exists()
    async with opened(killed / "other.db") as again:
        assert again.index == 0 and again.rows() == ["BEGIN TRANSACTION;", "COMMIT;"]
        await again.methods.restore_chunks(pieces)
        assert again.rows() == db.rows()


@pytest.mark.usefixtures("sql_statements")
async def test_a_damaged_file_gives_no_snapshot(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)", *["INSERT INTO t VALUES (randomblob(3000))"] * 50)
    await db.methods.close()
    content = db.path.read_bytes()
    db.path.write_bytes(content[: 30 * 4096] + b"\xff" * 4096 + content[31 * 4096 :])
    await db.methods.open()
    copy = db.methods.snapshot()
    with pytest.raises(sqlite3.DatabaseError, match="malformed"):
        await anext(copy)
    await copy.aclose()


REFUSED = [
    ("ATTACH 'other.db' AS other", "one node alone"),
    ("CREATE TEMP TABLE x (v)", "temporary"),
    ("PRAGMA foreign_keys = OFF", "whole transaction"),
    ("PRAGMA synchronous = OFF", "this node alone"),
    ("BEGIN", "one transaction"),
    ("BEGIN IMMEDIATE", "one transaction"),
    ("ROLLBACK", "one transaction"),
    ("SAVEPOINT x", "one transaction"),
    ("SELECT load_extension('x')", "load_extension"),
    ("SELECT total_changes()", "total_changes"),
    ("SELECT sqlite_version()", "sqlite_version"),
    ("INSERT INTO t (v) VALUES (datetime('now', 'localtime'))", "localtime"),
    ("INSERT INTO t (v) VALUES (strftime('%s', '2024-01-01', 'utc'))", "utc"),
    ("SELECT randomblob(1000000000)", "too long"),
    ("SELECT data_version FROM pragma_data_version", "pragma_data_version"),
    ("DELETE FROM _raftify", "belongs to the library"),
    ("CREATE TRIGGER x AFTER INSERT ON _raftify BEGIN SELECT 1; END", "belongs to the library"),
    ("CREATE VIRTUAL TABLE x USING dbstat(main)", "dbstat"),
    ("VACUUM", "VACUUM is not supported"),
    ("CREATE INDEX x ON t (date(v))", "non-deterministic"),
    ("SELECT 1; SELECT 2", "one statement"),
    ("INSERT INTO t (v) VALUES (?)", "bindings"),
    ("SELEC 1", "syntax error"),
]


@pytest.mark.usefixtures("sql_statements")
async def test_what_differs_between_nodes_is_refused_by_name_and_changes_nothing(db: Alone) -> None:
    await db.run("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, v)", "INSERT INTO t (v) VALUES (1)")
    before = db.rows()
    for sql, reason in REFUSED:
        for _ in range(2):
            (outcome,) = await db.run(sql)
            assert isinstance(outcome, Refused) and reason in str(outcome), (sql, outcome)
    assert db.rows() == before
    assert await db.run("SELECT count(*) FROM t") == [[(1,)]]


@pytest.mark.usefixtures("sql_statements")
async def test_the_time_and_random_numbers_are_those_of_the_entry(tmp_path: Path) -> None:
    asked = (
        "SELECT datetime('now'), date(), CURRENT_TIMESTAMP, strftime('%f', 'NOW'), unixepoch('now'), time('now', '-1 hour'), "
        "random(), random(), hex(randomblob(3)), date('2024-02-28', '+2 days')"
    )
    async with opened(tmp_path / "leader.db") as db, opened(tmp_path / "follower.db") as follower:
        (row,), (later,) = await db.run(asked, asked)
        assert later[6] != row[6]
        assert read_answers((await follower.replay(*db.log))[0]) == [[row]]
    assert row[:6] == ("2033-05-18 03:33:21", "2033-05-18", "2033-05-18 03:33:21", "21.250", int(TIME) + 1, "02:33:21")
    assert row[6] != row[7] and len(row[8]) == 6 and row[9] == "2024-03-01"


@pytest.mark.parametrize(
    "sql",
    [
        f"INSERT INTO t (id) VALUES ({LAST})",
        f"INSERT INTO t (id) VALUES ({LAST}), (5)",
        f"INSERT INTO t (id) SELECT {LAST}",
        f"WITH x AS (SELECT {LAST} AS id) INSERT INTO t (id) SELECT id FROM x",
        f"UPDATE t SET id = {LAST} WHERE id = 1",
        f"UPDATE t SET _rowid_ = {LAST} WHERE id = 1",
        f"INSERT INTO t (id) VALUES (1) ON CONFLICT DO UPDATE SET id = {LAST}",
        f"INSERT INTO plain (rowid) VALUES ({LAST}) RETURNING 1",
        "INSERT INTO fires VALUES (1)",
        f"INSERT INTO search (rowid, v) VALUES ({LAST}, 'x')",
    ],
)
@pytest.mark.usefixtures("sql_statements")
async def test_the_last_row_id_is_refused(db: Alone, sql: str) -> None:
    await db.run(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
        "CREATE TABLE plain (v)",
        "CREATE TABLE fires (v)",
        f"CREATE TRIGGER x AFTER INSERT ON fires BEGIN INSERT INTO plain (rowid) VALUES ({LAST}); END",
        "CREATE VIRTUAL TABLE search USING fts5(v)",
        "INSERT INTO t (id) VALUES (1)",
        "CREATE TABLE without (id INTEGER PRIMARY KEY) WITHOUT ROWID",
    )
    before = db.rows()
    for command in (sql, sql, [sql, "DELETE FROM t"]):
        (outcome,) = await db.run(command)
        assert isinstance(outcome, Refused) and "last row id" in str(outcome), outcome
    assert db.rows() == before
    # The refused row has left no trace in the connection.
    assert await db.run(f"INSERT INTO without VALUES ({LAST - 1})", "INSERT INTO t (v) VALUES (3) RETURNING id") == [
        [],
        [(2,)],
    ]


@pytest.mark.usefixtures("sql_statements")
async def test_another_version_of_sqlite_is_another_version_of_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = sqlite3.sqlite_version
    async with opened(tmp_path / "data.db") as db:
        await db.run("CREATE TABLE t (v)")
        before = db.methods.facts.supported_versions
    monkeypatch.setattr(sqlite3, "sqlite_version", "9.1.0")
    with pytest.raises(WrongDirectory, match=rf'SQLite {own}, .* versions=\["{own}", "9.1.0"\]'):
        await Alone(tmp_path / "data.db").methods.open()
    assert Alone(tmp_path / "new.db").methods.facts.supported_versions != before
    async with opened(tmp_path / "data.db", versions=[own, "9.1.0", "9.2.0"]) as db:
        versions = db.methods.facts.supported_versions
        assert versions[0] == before[0] and [number for number, _ in versions] == [2, 3]
        assert db.methods.facts.activates_versions
    for wrong in ("9.1.0", ["9.1.0", "9.1.0"]):
        with pytest.raises(InvalidConfig):
            SqliteStore(tmp_path / "data.db", versions=wrong)


async def test_queries_change_nothing_and_see_what_is_committed(db: Alone, monkeypatch: pytest.MonkeyPatch) -> None:
    await db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, v)", "INSERT INTO t (v) VALUES ('a')")
    assert await db.ask("SELECT v FROM t WHERE id = ?", 1) == [("a",)]
    assert (await db.ask("PRAGMA table_info('t')"))[0][1] == "id"
    for sql in ("DELETE FROM t", "CREATE TABLE x (v)", "PRAGMA query_only = OFF", "ATTACH 'x' AS x", "BEGIN", "VACUUM"):
        with pytest.raises(Refused):
            await db.ask(sql)
    with pytest.raises(Refused, match="63 MB"):
        await db.ask("WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT zeroblob(1000000) FROM n")
    with pytest.raises(Refused, match="deadline"):
        answer = db.methods.query(
            write_query(
                "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT count(*) FROM n", (), 0.1
            )
        )
        await answer


async def test_queries_read_virtual_tables_and_say_which_statements_would_change_something(db: Alone) -> None:
    await db.run(
        "CREATE TABLE readonly (interrupted)",
        "CREATE VIRTUAL TABLE search USING fts5(v)",
        "CREATE VIRTUAL TABLE old USING fts4(v)",
        "CREATE VIRTUAL TABLE places USING rtree(id, least, most)",
        "INSERT INTO search VALUES ('a chair')",
        "INSERT INTO old VALUES ('a chair')",
        "INSERT INTO places VALUES (1, 2, 3)",
    )
    assert await db.ask(
        "SELECT highlight(search, 0, '<', '>') FROM search WHERE search MATCH 'chair' ORDER BY rank"
    ) == [("a <chair>",)]
    assert await db.ask("SELECT v FROM old WHERE old MATCH 'chair'") == [("a chair",)]
    assert await db.ask("SELECT id FROM places WHERE most < 5") == [(1,)]
    assert await db.ask("SELECT value FROM json_each(?)", "[5, 6]") == [(5,), (6,)]
    assert await db.ask("SELECT name FROM pragma_table_info('readonly')") == [("interrupted",)]
    before = db.rows()
    for sql in (
        "INSERT INTO search VALUES ('b')",
        "WITH x AS (SELECT 1) DELETE FROM places",
        "CREATE TABLE x (v)",
        "CREATE VIRTUAL TABLE x USING fts5(v)",
        "DROP TABLE search",
        "ALTER TABLE readonly ADD COLUMN x",
        "UPDATE readonly SET interrupted = 1 RETURNING 1",
        "PRAGMA user_version = 5",
    ):
        with pytest.raises(Refused, match="use execute") as refused:
            await db.ask(sql)
        assert refused.value.code == "raftify.sql_changes"
    for sql in ("SELECT readonly FROM readonly", "SELECT interrupted.x FROM readonly"):
        with pytest.raises(Refused, match="no such column"):
            await db.ask(sql)
    assert db.rows() == before


async def test_rows_that_do_not_fit_a_search_index_stop_no_node(db: Alone) -> None:
    outcomes = await db.run(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
        "CREATE VIRTUAL TABLE search USING fts5(v, content=t, content_rowid=id)",
        "INSERT INTO search (rowid, v) VALUES (1, 'hello')",
        "SELECT * FROM search WHERE search MATCH 'hello'",
        "SELECT 1",
    )
    assert isinstance(outcomes[3], Refused) and outcomes[4] == [(1,)]


@pytest.mark.usefixtures("sql_statements")
async def test_other_programs_read_the_file_and_cannot_write_to_it(db: Alone, tmp_path: Path) -> None:
    await db.run("CREATE TABLE t (v)")
    with closing(sqlite3.connect(db.path, timeout=0.01)) as shell:
        assert shell.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            shell.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(DirectoryInUse, match="another program writes"):
        _file_patience(0.01)
        await Alone(db.path).methods.open()
    _file_patience(10.0)


def _file_patience(seconds: float) -> None:
    from raftify_ffi._sql.legacy import file as _file

    _file.connect.__defaults__ = (seconds,)


@pytest.mark.usefixtures("sql_statements")
async def test_a_file_that_another_program_has_changed_stops_its_node_and_is_filled_anew(db: Alone) -> None:
    await db.run("CREATE TABLE t (v)")
    db.store._node.opened.file.db.execute("ROLLBACK")
    with closing(sqlite3.connect(db.path)) as shell, shell:
        shell.execute("INSERT INTO t VALUES ('of the shell')")
    with pytest.raises(WrongDirectory):
        await db.run("INSERT INTO t VALUES (1)")
    await db.methods.close()
    assert await db.methods.open() == 0
    db.index = 0
    assert await db.run("CREATE TABLE t (v)", "SELECT count(*) FROM t") == [[], [(0,)]]


async def test_a_database_with_tables_of_its_own_is_left_alone(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "data.db")) as db, db:
        db.execute("CREATE TABLE mine (v)")
    with pytest.raises(WrongDirectory, match="mine"):
        await Alone(tmp_path / "data.db").methods.open()
    with closing(sqlite3.connect(tmp_path / "data.db")) as db:
        assert db.execute("SELECT name FROM sqlite_master").fetchall() == [("mine",)]


@pytest.mark.usefixtures("sql_statements")
async def test_the_write_ahead_log_begins_anew_under_a_steady_load(db: Alone, monkeypatch: pytest.MonkeyPatch) -> None:
    checkpoints = db.store._node.opened.writer._checkpoints
    monkeypatch.setattr(checkpoints, "_limit", 100)
    monkeypatch.setattr("raftify_ffi._sql.legacy.checkpoints._LARGE_WAL_PAGES", 100)
    monkeypatch.setattr("raftify_ffi._sql.legacy.checkpoints._SHORT_CHECKPOINT_S", 1000.0)
    await db.run("CREATE TABLE t (v)")
    sizes = []
    for _ in range(5):
        await db.run(*["INSERT INTO t VALUES (zeroblob(4000))"] * 100)
        await asyncio.to_thread(checkpoints.make)
        sizes.append(checkpoints._pages)
    assert max(sizes) < 450, sizes


@pytest.mark.usefixtures("sql_statements")
async def test_commands_wait_for_a_long_checkpoint_only_if_the_write_ahead_log_is_huge(
    db: Alone, monkeypatch: pytest.MonkeyPatch
) -> None:
    checkpoints = db.store._node.opened.writer._checkpoints
    for name, value in {
        "_LARGE_WAL_PAGES": 100,
        "_HUGE_WAL_PAGES": 600,
        "_SHORT_CHECKPOINT_S": 0.0,
        "_MAX_ATTEMPTS": 3,
        "_INTERVAL_S": 3600.0,
    }.items():
        monkeypatch.setattr(f"raftify_ffi._sql.legacy.checkpoints.{name}", value)
    checkpoints._not_before += 3600  # on a slow machine, a periodic checkpoint would reset the log between the writes
    await db.run("CREATE TABLE t (v)")
    made = []
    monkeypatch.setattr(checkpoints, "make", lambda make=checkpoints.make: made.append(make()))
    for pages, overdue in [(300, False), (300, True)]:
        await db.run(*["INSERT INTO t VALUES (zeroblob(4000))"] * pages)
        made.clear()
        await asyncio.to_thread(checkpoints._run_in_background)
        assert (len(made), checkpoints.is_overdue) == (3, overdue), checkpoints._pages
    await db.run("INSERT INTO t VALUES (1)")
    assert not checkpoints.is_overdue


@pytest.mark.usefixtures("sql_statements")
async def test_a_checkpoint_syncs_the_database_although_commands_go_on(
    db: Alone, monkeypatch: pytest.MonkeyPatch
) -> None:
    await db.run("CREATE TABLE t (v)")
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(os.fstat(file).st_ino))
    checkpoints = db.store._node.opened.writer._checkpoints
    for _ in range(2):
        await db.run("INSERT INTO t VALUES (1)")
        await asyncio.to_thread(checkpoints.make)
        assert synced.pop() == db.path.stat().st_ino and not synced


@pytest.mark.parametrize(
    "given", [["a", 1.5, None, b"\x00", True, 2**63 - 1], {"a": "ü", "b": 5}, (bytearray(b"x"),), []]
)
async def test_values_come_back_as_they_were_given(db: Alone, given: Any) -> None:
    names = ", ".join(f":{name}" for name in given) if isinstance(given, dict) else ", ".join("?" * len(given))
    (rows,) = await db.run([(f"SELECT 0, {names or 0}", given)])
    assert list(rows[0][1 : 1 + len(given)]) == list(given.values() if isinstance(given, dict) else given)


@pytest.mark.parametrize("given", [[2**63], [{}], ["\ud800"], "text", 5, [object()]])
def test_wrong_values_are_refused_before_anything_is_sent(given: Any) -> None:
    with pytest.raises(InvalidArgument):
        write_command([("SELECT ?", [given])])


def disguised(base: type, value: Any) -> Any:
    """Returns the value as an instance of a subclass whose conversions give other values."""
    wrong = {"__str__": "wrong", "__int__": -1, "__index__": -1, "__float__": -1.0, "__bytes__": b"wrong"}
    return type("Disguised", (base,), {name: lambda _, one=one: one for name, one in wrong.items()})(value)


@pytest.mark.parametrize("value", ["paid", 7, 1.5, b"x", bytearray(b"x")])
async def test_enum_members_and_other_subclasses_are_stored_by_value(db: Alone, value: Any) -> None:
    given = [disguised(type(value), value)]
    if not isinstance(value, bytearray):
        given.append(enum.Enum("Status", {"PAID": value}, type=type(value)).PAID)
    with closing(sqlite3.connect(":memory:")) as plain:
        for one in given:
            assert plain.execute("SELECT ?", [one]).fetchall() == [(value,)]
            assert await db.run([("SELECT ?", [one])], [("SELECT :a", {"a": one})]) == [[(value,)]] * 2
            assert await db.ask("SELECT ?", one) == [(value,)]


async def test_sql_and_parameter_names_may_be_subclasses_of_str(db: Alone) -> None:
    name = enum.Enum("Column", {"STATUS": "status"}, type=str).STATUS
    assert await db.run([(disguised(str, "SELECT :status"), {name: 5})]) == [[(5,)]]


@pytest.mark.parametrize(
    ("columns", "keys"),
    [
        (["id", "name", "ID"], ["id", "name", "ID"]),
        (["id", "name", "id", "name", "id"], ["id", "name", "id:1", "name:1", "id:2"]),
        (["id", "id", "id:1", "id:1"], ["id", "id:2", "id:1", "id:1:1"]),
    ],
)
def test_dicts_keep_columns_that_share_a_name(columns: list[str], keys: list[str]) -> None:
    (row,) = Rows([tuple(range(len(columns)))], columns).dicts()
    assert list(row.items()) == [(key, number) for number, key in enumerate(keys)]


@pytest.mark.parametrize(
    "question",
    [
        "PRAGMA index_list(t)",
        "PRAGMA index_info(by_v)",
        "PRAGMA index_xinfo(by_v)",
        "PRAGMA table_info(t)",
        "PRAGMA foreign_key_list(t)",
        "SELECT name FROM pragma_index_list('t')",
        "EXPLAIN QUERY PLAN SELECT v FROM t WHERE v = 1",
    ],
)
@pytest.mark.usefixtures("sql_statements")
async def test_a_query_about_the_schema_sees_every_acknowledged_change(db: Alone, question: str) -> None:
    def on_a_new_connection() -> list[Any]:
        with closing(sqlite3.connect(db.path)) as new:
            return new.execute(question).fetchall()

    await db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    snapshot = await copied(db)
    answers = [await db.ask(question)]
    for change in ("CREATE INDEX by_v ON t (v)", "DROP INDEX by_v", "ALTER TABLE t ADD COLUMN up REFERENCES t"):
        assert await db.run(change) == [[]]
        answers.append(await db.ask(question))
        assert answers[-1] == on_a_new_connection(), change
    assert any(answer != answers[0] for answer in answers)
    await db.methods.restore_chunks(snapshot)
    assert await db.ask(question) == answers[0]


def test_a_script_is_split_where_its_statements_end() -> None:
    trigger = "CREATE TRIGGER x AFTER INSERT ON t BEGIN\n  DELETE FROM u; -- end;\n  SELECT ';';\nEND;"
    statements = [
        'CREATE TABLE t ("a;b", `c;d`, [e;f]);',
        trigger,
        "INSERT INTO t VALUES ('it''s;', 5 - 4 / 3, /* ; */ NULL);",
    ]
    script = ["-- Tables; and more.", *statements, "/* nothing; */;", "SELECT 1 -- without an end\n"]
    assert statements_of("\n".join(script)) == [*statements, "SELECT 1 -- without an end"]
    assert statements_of("SELECT 'open; SELECT 2;") == ["SELECT 'open; SELECT 2;"]
    assert statements_of(" -- nothing\n ; ") == []
    with pytest.raises(InvalidArgument, match="string"):
        statements_of(Path("schema.sql"))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "command", [b"", b"\xff", b"x", b"\x90", b"\x91\x90", b"\x91\x91\x05", b"\x91\x92\xa1x\x05", b'["SELECT 1"]']
)
async def test_other_bytes_are_refused_commands(db: Alone, command: bytes) -> None:
    (outcome,) = await db.propose(command)
    assert outcome == b"\x90" if command == b"\x90" else isinstance(outcome, Refused)
    with pytest.raises(Refused, match="no query"):
        db.methods.query(command)
