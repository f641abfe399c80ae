"""The limits of the bundled SQLite, and the functions that users define in Python."""

import contextlib
import gc
import os
import sqlite3
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest

from raftify_ffi import Refused
from raftify_ffi._sql.node.pages.library import NeedsThread, Stopped
from support.sql.native_sql import NativeSql, command, native_sql

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
ENDLESS = f"{NUMBERS.format(-1)} SELECT max(i) FROM n"
SORTED = f"{NUMBERS.format(5000)} SELECT format('%.1000c', i) v FROM n ORDER BY -i"


@pytest.fixture
def db(tmp_path: Path) -> Iterator[NativeSql]:
    with native_sql(tmp_path, max_write_memory=4 << 20) as opened:
        opened.write("CREATE TABLE t (v)")
        yield opened


def stopped_by(run: Callable[..., object], *arguments: Any, **options: Any) -> str:
    with pytest.raises(Stopped) as raised:
        run(*arguments, **options)
    return raised.value.reason


def quickly(run: Callable[..., Any], *arguments: Any) -> Any:
    """Repeats a quick call, because a stall of the machine makes it give up."""
    for _ in range(100):
        with contextlib.suppress(NeedsThread):
            return run(*arguments, quick=True)
    raise AssertionError("it always needs a thread")


def test_a_deadline_and_the_write_timeout_roll_a_transaction_back(db: NativeSql, tmp_path: Path) -> None:
    assert stopped_by(db.query, ENDLESS, seconds=0.01) == "deadline"
    db.writer.begin()
    db.run("INSERT INTO t VALUES (1)")
    assert stopped_by(db.writer.run, command(ENDLESS), 0.01) == "deadline"
    assert not db.writer.in_transaction and db.write("SELECT * FROM t") == [[]]
    with native_sql(tmp_path / "other", write_timeout=0.01) as other:
        assert stopped_by(other.write, ENDLESS, seconds=600) == "write_timeout"


def test_an_interruption_stops_only_the_running_call(db: NativeSql) -> None:
    for connection, run in ((db.writer, db.write), (db.reader, db.query)):

        def interrupt(connection: Any = connection) -> None:
            (thread := threading.Thread(target=connection.interrupt)).start()
            thread.join()

        connection.create_function("interrupt", 0, interrupt)
        assert stopped_by(run, f"SELECT interrupt() UNION ALL SELECT * FROM ({ENDLESS})") == "interrupt"
        connection.interrupt()
        assert run(f"{NUMBERS.format(1000)} SELECT max(i) FROM n")


@pytest.mark.parametrize(
    "sql",
    [
        pytest.param(f"SELECT 1 IN ({'1,' * 1_000_000}1)", id="a long text"),
        pytest.param("SELECT " + ", ".join(f"format('%.*c', 1e6, {n})" for n in range(99)), id="many values"),
    ],
)
def test_the_memory_limit_covers_all_work_on_a_statement(db: NativeSql, sql: str) -> None:
    for _ in range(2):
        assert stopped_by(db.write, "INSERT INTO t VALUES (1)", sql) == "max_write_memory"
        assert stopped_by(db.query, sql) == "max_write_memory"
    assert db.write("SELECT length(randomblob(1e6)), count(*) FROM t") == [[(1_000_000, 0)]]


def test_work_larger_than_the_memory_limit_spills_to_disk(db: NativeSql) -> None:
    db.write(f"{NUMBERS.format(16_000)} INSERT INTO t SELECT format('%-900d', -i) FROM n")
    db.write("CREATE INDEX i ON t (v)")
    db.write("UPDATE t SET v = 1 WHERE rowid % 4 = 0")
    db.write("VACUUM")
    assert db.query("PRAGMA quick_check") == [("ok",)]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_the_temporary_files_of_a_query_are_beside_the_database(db: NativeSql, tmp_path: Path) -> None:
    def unnamed_files() -> int:
        links = [os.path.realpath(link) for link in Path("/proc/self/fd").iterdir()]
        return sum(link.startswith(str(tmp_path.resolve())) and link.endswith("(deleted)") for link in links)

    db.reader.create_function("files", 0, unnamed_files)
    before = unnamed_files()
    sql = f"SELECT files(), v FROM ({SORTED} LIMIT -1) LIMIT 1"
    assert db.query(sql)[0][0] > before == unnamed_files()


def test_max_write_bytes_limits_pages_and_temporary_files(tmp_path: Path) -> None:
    with native_sql(tmp_path, max_write_bytes=1 << 20) as db:
        assert stopped_by(db.write, "CREATE TABLE t AS SELECT zeroblob(2e6)") == "max_write_bytes"
        assert stopped_by(db.write, SORTED) == stopped_by(db.query, SORTED) == "max_write_bytes"
        db.write("CREATE TABLE t AS SELECT zeroblob(5e5)")


def test_a_large_result_ends_a_transaction_only_if_it_has_written(db: NativeSql) -> None:
    db.writer.begin()
    for sql, stays_open in (
        ("SELECT zeroblob(1e6) FROM n", True),
        ("INSERT INTO t SELECT i FROM n RETURNING zeroblob(1e6)", False),
    ):
        with pytest.raises((Refused, Stopped), match=r"16 MB|max_write_memory"):
            db.run(f"{NUMBERS.format(17)} {sql}")
        assert db.writer.in_transaction == stays_open


def test_a_quick_call_gives_up_without_an_effect(db: NativeSql) -> None:
    calls: list[object] = []
    db.writer.create_function("lower", 1, calls.append)
    db.writer.create_collation("mine", lambda *texts: calls.append(texts) or 0)
    quickly(db.write, "INSERT INTO t VALUES ('b')")
    assert quickly(db.query, "SELECT v FROM t") == [("b",)]
    for sql in (
        ENDLESS,
        "SELECT lower('A')",
        "SELECT v < 'c' COLLATE mine FROM t",
        "SELECT randomblob(1e6)",
        "SELECT v LIKE '%a%' FROM t",
        "SELECT count(*) FROM t",
        "PRAGMA recursive_triggers = ON",
        "DROP TABLE t",
    ):
        with pytest.raises(NeedsThread):
            db.write("INSERT INTO t VALUES ('a')", sql, quick=True)
    assert db.write("SELECT v FROM t", "PRAGMA recursive_triggers") == [[("b",)], [(0,)]]
    assert not calls

    db.write("CREATE TRIGGER slow AFTER INSERT ON t BEGIN SELECT instr(new.v, 'a'); END")
    with pytest.raises(NeedsThread):
        db.write("INSERT INTO t VALUES ('b')", quick=True)
    commit = db.writer.write(command("INSERT INTO t SELECT zeroblob(9e5) FROM (VALUES (1), (2), (3))"))
    with pytest.raises(NeedsThread):
        db.database.apply([(db.index + 1, commit.entry)], quick=True)


class Sum:
    instances: ClassVar[weakref.WeakSet[Sum]] = weakref.WeakSet()

    def __init__(self) -> None:
        self.total = 0
        self.instances.add(self)

    def step(self, value: int) -> None:
        self.total += value

    def inverse(self, value: int) -> None:
        self.total -= value

    def value(self) -> int:
        return self.total

    finalize = value


def test_users_define_functions_as_in_sqlite3(db: NativeSql) -> None:
    for connection in (db.writer, db.reader):
        connection.create_function("same", 1, lambda value: value, deterministic=True)
        connection.create_function("count_of", -1, lambda *values: len(values) > 1)
        connection.create_aggregate("added", 1, Sum)
        connection.create_window_function("moving", 1, Sum)
        connection.create_collation("reversed", lambda left, right: (left < right) - (left > right))
    db.write("CREATE INDEX i ON t (same(v) COLLATE reversed)", "INSERT INTO t VALUES (1), (2), (4)")
    values = (None, -1, 1.5, "é\0", b"", b"\xff")
    assert db.query("SELECT " + ", ".join(["same(?)"] * len(values)), values) == [values]
    assert db.query("SELECT count_of(1, 2), added(v), (SELECT added(v) FROM t WHERE 0) FROM t") == [(1, 7, None)]
    assert db.query("SELECT moving(v) OVER (ORDER BY v ROWS 1 PRECEDING) FROM t") == [(1,), (3,), (6,)]
    assert db.query("SELECT v FROM t ORDER BY v || '' COLLATE reversed") == [(4,), (2,), (1,)]
    with pytest.raises(Refused, match="non-deterministic"):
        db.write("CREATE INDEX j ON t (count_of(v))")
    db.reader.create_function("count_of", -1, None)
    with pytest.raises(Refused, match="no such function"):
        db.query("SELECT count_of()")
    with pytest.raises(sqlite3.OperationalError, match="number of arguments"):
        db.reader.create_function("wrong", -2, int)


def test_an_exception_in_a_function_fails_its_statement(db: NativeSql) -> None:
    db.writer.create_function("fails", 1, lambda how: [] if how else sys.exit("why"))
    db.writer.create_function("nested", 0, lambda: db.writer.in_transaction)
    db.writer.create_aggregate("added", 1, Sum)
    db.writer.create_collation("broken", lambda *_: 1 // 0)
    db.writer.begin()
    db.run("INSERT INTO t VALUES ('a'), ('b')")
    for sql, reason in [
        ("SELECT fails(0)", "user-defined function raised exception: SystemExit: why"),
        ("SELECT fails(1)", "not list"),
        ("SELECT fails(CAST(x'ff' AS TEXT))", "raised exception"),
        ("SELECT nested()", "another call is using this connection"),
        ("SELECT added(v) FROM t", "aggregate's 'step' method raised error: TypeError"),
        ("CREATE INDEX i ON t (v COLLATE broken)", "collation raised exception: ZeroDivisionError"),
    ]:
        assert db.writer.in_transaction
        with pytest.raises(Refused, match=reason) as raised:
            db.run(sql)
        assert raised.value.code == "sqlite3.OperationalError"
    assert not db.writer.in_transaction, "the index may be out of order"
    assert stopped_by(db.write, f"{NUMBERS.format(-1)} SELECT added(i) FROM n", seconds=0.02) == "deadline"
    gc.collect()
    assert not Sum.instances
