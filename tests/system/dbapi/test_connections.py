"""The DB-API module, compared with `sqlite3`."""

import datetime
import gc
import os
import random
import re
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from raftify_ffi import dbapi
from support.harness import ProcessCluster, serve
from support.infrastructure.certificates import Authority
from support.polling import eventually
from support.running.processes import CLI, free_ports
from support.sql.dbapi_connections import drop_all, set_isolation_level

pytestmark = pytest.mark.xdist_group("dbapi")


@pytest.fixture
def addr(sql_addr: str) -> str:
    return sql_addr


@pytest.fixture
def db(addr: str) -> Iterator[dbapi.Connection]:
    drop_all(addr)
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60)) as db:
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        yield db


# The column is unique because SQLite's count of violations goes below zero if one new parent matches several old
# orphans. Releases of SQLite disagree on whether such a transaction commits.
CREATE_CHILD = "CREATE TABLE child (parent UNIQUE ON CONFLICT REPLACE REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
STEPS = [
    *["INSERT INTO t VALUES ({n}, 'a')", "INSERT OR ROLLBACK INTO t VALUES ({n}, 'b')", "INSERT INTO t (v) VALUES (1)"],
    *["INSERT OR FAIL INTO t VALUES ({n} + 10, 1), ({n}, 2)", "REPLACE INTO t VALUES ({n}, x'00')"],
    *["UPDATE t SET v = 1.5 WHERE id > {n}", "DELETE FROM t WHERE id = {n}", "INSERT INTO child VALUES ({n})"],
    *["SELECT * FROM t", "SELECT * FROM child", "SELECT * FROM missing", "CREATE TABLE other{n} (a)"],
    *["BEGIN", "BEGIN IMMEDIATE", "COMMIT", "ROLLBACK", "commit()", "commit()", "rollback()"],
    *["SAVEPOINT {s}", "SAVEPOINT {s}", "RELEASE {s}", "RELEASE SAVEPOINT {s}", "ROLLBACK TO {s}"],
    *["SELECT CHANGES(), 'changes()'", "INSERT INTO t (v) SELECT changes() WHERE changes() < 2"] * 2,
    *["PRAGMA foreign_keys = ON", "PRAGMA foreign_keys = 0", "PRAGMA foreign_keys"],
]


def outcome(db: Any, step: Any) -> object:
    try:
        if callable(step):
            return step(db) and None, db.in_transaction
        if step in ("commit()", "rollback()"):
            return getattr(db, step[:-2])(), db.in_transaction
        cursor = db.execute(step)
        return cursor.fetchall(), cursor.description, cursor.rowcount, cursor.lastrowid, db.in_transaction
    except sqlite3.Error as error:
        return type(error), str(error), db.in_transaction


@pytest.mark.parametrize("seed", range(2))
def test_generated_statements_have_the_outcomes_of_sqlite3(db: dbapi.Connection, seed: int) -> None:
    choose = random.Random(seed).choice
    with closing(sqlite3.connect(":memory:")) as model:
        model.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        model.isolation_level = db.isolation_level = None if seed % 2 else ""
        steps = [CREATE_CHILD]
        steps += [choose(STEPS).format(n=choose(range(1, 7)), s=choose(["a", '"A"', "b"])) for _ in range(150)]
        for number, step in enumerate(steps, start=1):
            if "OR FAIL" in step and model.isolation_level is None and not model.in_transaction:
                continue  # a documented difference: a call that fails is never committed
            assert outcome(db, step) == outcome(model, step), steps[:number]


@pytest.mark.parametrize("write", ["INSERT INTO child VALUES (2)", "DELETE FROM t", "UPDATE t SET id = 2 WHERE id = 1"])
def test_changes_is_zero_after_a_deferred_foreign_key_fails_in_autocommit(db: dbapi.Connection, write: str) -> None:
    db.isolation_level = None
    for sql in (
        CREATE_CHILD,
        "PRAGMA foreign_keys = ON",
        "INSERT INTO t VALUES (1, 0)",
        "INSERT INTO child VALUES (1)",
    ):
        db.execute(sql)
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        db.execute(write)
    assert db.execute("SELECT changes()").fetchall() == [(0,)]


def insert_in_block(db: Any, value: str) -> None:
    with db:
        db.execute("INSERT INTO t (v) VALUES ('block')")
        db.execute(f"INSERT INTO child VALUES ({value})")


@pytest.mark.parametrize("seed", range(2))
def test_autocommit_has_the_outcomes_of_sqlite3(db: dbapi.Connection, seed: int) -> None:
    choose = random.Random(seed).choice
    insert_many = methodcaller("executemany", "INSERT INTO t (v) VALUES (?)", [[1], [2]])
    calls = [
        *(methodcaller("__setattr__", "autocommit", mode) for mode in (True, False, False, -1)),
        *(partial(set_isolation_level, level=level) for level in (None, "")),
        *(partial(insert_in_block, value=value) for value in ("NULL", "999", "missing")),
        methodcaller("executescript", "INSERT INTO t (v) VALUES ('script')"),
        insert_many,
    ]
    with closing(sqlite3.connect(":memory:")) as model:
        model.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
        steps: list[Any] = [CREATE_CHILD]
        steps += ["PRAGMA foreign_keys = ON"]
        statements = [step for step in STEPS if "OR FAIL" not in step]
        for _ in range(200):
            statement = choose(statements).format(n=choose(range(1, 7)), s=choose("ab"))
            steps.append(choose([statement, statement, choose(calls)]))
        for number, step in enumerate(steps, start=1):
            assert outcome(db, step) == outcome(model, step), steps[:number]
            assert db.autocommit == model.autocommit


def test_autocommit_decides_what_survives_close(db: dbapi.Connection, addr: str) -> None:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60, autocommit=True)) as other:
        other.execute("INSERT INTO t (v) VALUES ('on its own')")
        other.rollback()
        other.autocommit = False
        other.execute("INSERT INTO t (v) VALUES ('committed')")
        other.commit()
        assert other.in_transaction
        other.executescript("DROP TABLE t")
        other.rollback()
        other.execute("INSERT INTO t (v) VALUES ('by the setter')")
        other.autocommit = True
        other.execute("BEGIN")
        other.execute("DELETE FROM t")
        other.commit()
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60, isolation_level=None, autocommit=False)) as other:
        other.execute("DELETE FROM t")
    assert db.execute("SELECT v FROM t").fetchall() == [("on its own",), ("committed",), ("by the setter",)]
    assert db.autocommit == dbapi.LEGACY_TRANSACTION_CONTROL
    for invalid in (0, 1, None, "on", -1.0):
        with pytest.raises(ValueError, match="True, False or"):
            db.autocommit = invalid


@pytest.mark.parametrize("sql", ["INSERT INTO missing VALUES (1)", "UPDATE t SET missing = 1", "DELETE FORM t"])
def test_invalid_sql_begins_no_transaction(db: dbapi.Connection, sql: str) -> None:
    with pytest.raises(sqlite3.OperationalError):
        db.execute(sql)
    assert not db.in_transaction
    db.execute("INSERT INTO t (v) VALUES (1)")
    with pytest.raises(sqlite3.OperationalError):
        db.execute(sql)
    db.commit()
    assert db.execute("SELECT v FROM t").fetchall() == [(1,)]


def test_a_failed_commit_does_not_switch_autocommit_on(db: dbapi.Connection, addr: str) -> None:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60, autocommit=False)) as other:
        other.execute("INSERT INTO t VALUES (1, 1)")
        with pytest.raises(sqlite3.DataError, match="ask for less"):  # the cluster ends the transaction
            other.execute("INSERT INTO t VALUES (3, 3) RETURNING zeroblob(17000000)")
        with pytest.raises(sqlite3.OperationalError):
            other.commit()
        with pytest.raises(sqlite3.OperationalError, match="earlier error"):
            other.autocommit = True
        assert other.autocommit is False
        other.rollback()
        other.execute("INSERT INTO t VALUES (2, 2)")
        other.rollback()
    assert db.execute("SELECT * FROM t").fetchall() == []


def test_an_upsert_works_when_each_statement_commits(db: dbapi.Connection) -> None:
    for _ in range(3):
        db.executescript("UPDATE t SET v = v + 1 WHERE id = 7; INSERT INTO t SELECT 7, 1 WHERE changes() = 0")
    assert db.execute("SELECT *, changes() FROM t").fetchall() == [(7, 3, 0)]


def test_every_attribute_of_sqlite3_works_or_is_rejected(db: dbapi.Connection) -> None:
    cursor = db.cursor()
    for ours, theirs in ((db, sqlite3.Connection), (cursor, sqlite3.Cursor)):
        for name in dir(theirs):
            if not name.startswith("_") and not hasattr(ours, name):
                with pytest.raises(sqlite3.NotSupportedError, match=name):
                    setattr(ours, name, None)
        ours.tenant = "an attribute of the application"
    with pytest.raises(AttributeError, match=r"cursor\.connection\.autocommit"):
        cursor.autocommit = True
    db.text_factory = bytes
    assert cursor.execute("SELECT 'é', x'00', 1").fetchall() == [("é".encode(), b"\0", 1)]


def test_the_write_lock_is_taken_at_the_first_write(db: dbapi.Connection, addr: str) -> None:
    with closing(dbapi.connect(f"raftify://{addr}?timeout=60")) as other:
        assert db.execute("SELECT * FROM t").fetchall() == []
        other.execute("INSERT INTO t VALUES (1, 'other')")
        assert db.execute("SELECT * FROM t").fetchall() == []
        other.commit()
        db.execute("INSERT INTO t VALUES (2, 'mine')")
        other.execute("PRAGMA busy_timeout = 1000")
        with pytest.raises(sqlite3.OperationalError) as locked:
            other.execute("DELETE FROM t")
        assert locked.value.committed is False and not other.in_transaction
        db.close()
        assert other.execute("SELECT * FROM t").fetchall() == [(1, "other")]


@pytest.mark.parametrize("begin", ["BEGIN", "SAVEPOINT s"])
def test_reads_after_begin_see_a_snapshot_and_take_no_lock(db: dbapi.Connection, addr: str, begin: str) -> None:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60, isolation_level=None)) as other:
        db.execute(begin)
        assert db.execute("SELECT v FROM t").fetchall() == []
        other.execute("INSERT INTO t VALUES (1, 'other')")
        with pytest.raises(sqlite3.OperationalError, match="no such table"):
            db.execute("SELECT * FROM missing")
        with pytest.raises(sqlite3.OperationalError, match="database is locked") as stale:
            db.execute("INSERT INTO t VALUES (2, 'lost update')")
        assert stale.value.sqlite_errorname == "SQLITE_BUSY_SNAPSHOT" and stale.value.committed is False
        assert db.execute("SELECT v FROM t").fetchall() == []
        db.rollback()
        db.execute(begin)
        assert db.execute("SELECT v FROM t").fetchall() == [("other",)]
        db.execute("INSERT INTO t VALUES (2, 'mine')")
        db.commit()
        assert other.execute("SELECT v FROM t").fetchall() == [("other",), ("mine",)]


def test_last_insert_rowid_outlives_its_transaction(db: dbapi.Connection) -> None:
    db.executescript("INSERT INTO t VALUES (41, 'parent'); INSERT INTO t (v) VALUES (last_insert_rowid());")
    assert db.execute("SELECT v, last_insert_rowid() FROM t WHERE id = 42").fetchall() == [(41, 42)]
    assert not db.in_transaction


def test_the_rest_of_a_lost_transaction_cannot_commit(db: dbapi.Connection, addr: str) -> None:
    endless = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
    with closing(dbapi.connect(f"raftify://{addr}?timeout=60&statement_timeout=1")) as other:
        other.execute("INSERT INTO t VALUES (1, 1)")
        for step in (
            lambda: other.execute(endless),
            lambda: other.execute("INSERT INTO t VALUES (2, 2)"),
            other.commit,
            other.commit,
            lambda: other.execute("BEGIN"),
            lambda: other.execute("INSERT INTO t VALUES (3, 3)"),
            lambda: other.execute("END"),
        ):
            with pytest.raises(sqlite3.OperationalError) as raised:
                step()
            assert raised.value.committed is False
        other.rollback()
        assert not other.in_transaction
    assert db.execute("SELECT * FROM t").fetchall() == []


def test_busy_timeout_sets_the_wait_for_the_write_lock(db: dbapi.Connection, addr: str) -> None:
    db.execute("INSERT INTO t VALUES (1, 1)")
    with closing(dbapi.connect(f"raftify://{addr}", timeout=3600)) as other:
        assert other.execute("PRAGMA busy_timeout").fetchall() == [(3_600_000,)]
        other.execute("PRAGMA busy_timeout = 0")
        with pytest.raises(sqlite3.OperationalError) as locked:  # otherwise it gets the lock after `idle_timeout`
            other.execute("DELETE FROM t")
        assert locked.value.retryable


def test_pragmas_for_a_local_file_are_harmless(db: dbapi.Connection) -> None:
    db.executescript("PRAGMA optimize; PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL; PRAGMA incremental_vacuum")
    db.executescript("PRAGMA synchronous = OFF; PRAGMA temp_store = MEMORY")
    for pragma, row in [
        *[("synchronous", (0,)), ("temp_store", (2,)), ("page_size", (4096,)), ("wal_checkpoint(FULL)", (0, 0, 0))],
        *[("journal_mode = DELETE", ("wal",)), ("locking_mode = EXCLUSIVE", ("normal",)), ("secure_delete = 0", (1,))],
    ]:
        assert db.execute(f"PRAGMA {pragma}").fetchall() == [row]
    for pragma in ("ignore_check_constraints = ON", "max_page_count = 10"):
        with pytest.raises(sqlite3.NotSupportedError, match=pragma.split()[0]):
            db.execute(f"PRAGMA {pragma}")


def test_only_a_statement_that_needs_a_registered_function_fails(db: dbapi.Connection) -> None:
    db.create_function("regexp", 2, lambda pattern, value: re.search(pattern, value) is not None)
    db.create_function("Slug", 1, str.lower, deterministic=True)
    db.create_aggregate("product", 1, object)
    db.create_collation("german", lambda *_: 0)
    assert db.execute("SELECT 'abc' REGEXP 'b'").fetchall() == [(1,)]
    for sql in (
        *("SELECT SLUG(v) FROM t", "SELECT product(v) FROM t", "SELECT v FROM t ORDER BY v COLLATE german"),
        *("UPDATE t SET v = slug(v)", "CREATE INDEX by_slug ON t (slug(v))"),
    ):
        with pytest.raises(sqlite3.OperationalError, match=r"no such .* SQL runs on the nodes.*--on-connect"):
            db.execute(sql)
    with pytest.raises(sqlite3.OperationalError, match=r"^no such function: misspelt$"):
        db.execute("SELECT misspelt(1)")


def test_connections_share_a_thread_that_ends_with_the_last_one(addr: str) -> None:
    def client_threads() -> set[threading.Thread]:
        return {thread for thread in threading.enumerate() if thread.name == "raftify-client"} - others

    gc.collect()  # an earlier test may have dropped a connection
    others = set(threading.enumerate())
    with ExitStack() as stack:
        for number in range(20):
            stack.enter_context(closing(dbapi.connect(f"raftify://{addr}", timeout=60 + number)))
        assert len(client_threads()) == 1
    assert not client_threads()


def test_a_dropped_connection_rolls_back_while_others_stay_open(db: dbapi.Connection, addr: str) -> None:
    dropped = dbapi.connect(f"raftify://{addr}", timeout=60)
    dropped.execute("INSERT INTO t VALUES (1, 'dropped')")
    session = dropped._runner.session
    del dropped
    gc.collect()
    eventually("it has rolled back", lambda: not session.in_transaction)
    assert db.execute("INSERT INTO t VALUES (1, 'kept')").rowcount == 1


def test_closing_a_connection_ends_only_its_own_call(db: dbapi.Connection, addr: str) -> None:
    db.execute("INSERT INTO t VALUES (1, 'kept')")
    other = dbapi.connect(f"raftify://{addr}", timeout=3600)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(other.execute, "DELETE FROM t")
        eventually("it waits for the lock", lambda: db.execute("SELECT 1") and other._runner.session._closing.scope)
        other.close()
        with pytest.raises(sqlite3.OperationalError, match="closed"):
            waiting.result()
    db.commit()
    assert db.execute("SELECT v FROM t").fetchall() == [("kept",)]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_has_its_own_client_and_transaction(db: dbapi.Connection, addr: str) -> None:
    db.execute("INSERT INTO t VALUES (1, 'parent')")
    if not (child := os.fork()):
        status = 1
        try:
            for connection in (db, dbapi.connect(f"raftify://{addr}", timeout=60)):
                assert connection.execute("SELECT * FROM t").fetchall() == []
                connection.close()
            status = 0
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    db.commit()
    assert db.execute("SELECT v FROM t").fetchall() == [("parent",)]


async def test_cursors_rows_and_adapters_work_even_in_an_event_loop(db: dbapi.Connection) -> None:
    db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; INSERT INTO t VALUES (1, 'a;b');")
    with db:
        assert db.executemany("INSERT INTO t (v) VALUES (:v)", ({"v": n} for n in range(3))).rowcount == 3
    with pytest.raises(sqlite3.IntegrityError, match="UNIQUE"), db:
        db.execute("DELETE FROM t WHERE id > 1")
        db.execute("INSERT INTO t VALUES (1, 1)")
    db.row_factory = sqlite3.Row
    cursor = db.execute('SELECT id, v AS "a""b" FROM t')
    assert dict(cursor.fetchone()) == {"id": 1, 'a"b': "a;b"}
    assert [row["id"] for row in cursor.fetchmany(2)] == [2, 3]
    assert len(cursor.fetchall()) == 1 and cursor.fetchone() is None
    assert db.execute("SELECT ?", [datetime.date(2020, 1, 2)]).fetchone()[0] == "2020-01-02"
    with pytest.raises(sqlite3.ProgrammingError, match="parameter 1"):
        db.execute("SELECT ?", [object()])
    db.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        cursor.fetchall()


def test_a_url_has_several_nodes_and_certificates(tmp_path: Path) -> None:
    tls = Authority(tmp_path / "ca").issue("node")
    down, up = (f"127.0.0.1:{port}" for port in free_ports(2))
    files = {f"tls_{name}": str(getattr(tls, name)) for name in ("cert", "key", "ca")}
    options = [f"--{name.replace('_', '-')}={path}" for name, path in files.items()]
    with (
        ProcessCluster(tmp_path, serve("--sql", cli=[*CLI, *options]), {1: up}, tls=tls),
        closing(dbapi.connect(f"raftify://{down}?node={up}&timeout=60&{urlencode(files)}")) as db,
    ):
        assert db.execute("SELECT 1").fetchall() == [(1,)]


def test_vacuum_frees_pages_outside_a_transaction(db: dbapi.Connection) -> None:
    db.executescript("INSERT INTO t VALUES (1, zeroblob(50000)); DELETE FROM t")
    assert db.execute("PRAGMA freelist_count").fetchone() != (0,)
    db.execute("VACUUM")
    assert db.execute("PRAGMA freelist_count").fetchone() == (0,)


@pytest.mark.parametrize("detect_types", [0, 1, 2, 3])
@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN", "BEGIN IMMEDIATE", "PRAGMA case_sensitive_like = ON"])
def test_converters_run_as_in_sqlite3(
    addr: str, monkeypatch: pytest.MonkeyPatch, detect_types: int, begin: str
) -> None:
    for name in ("POINT", "SIZE"):
        monkeypatch.setitem(sqlite3.converters, name, lambda data, name=name: (name, data))
    steps = [
        "CREATE TABLE typed (a point, b Size(10), c point unsigned, d other, e)",
        begin,
        "SELECT * FROM typed",
        "INSERT INTO typed VALUES ('é', 1, 2.5, 'x', 'y'), (NULL, '', x'00ff', x'', NULL)",
        "SELECT * FROM typed WHERE d LIKE 'x' OR a IS NULL",
        """-- a comment
        SELECT a || '', (SELECT a), a AS "a [size]", a AS "[unknown] a", e AS "e[point] f", 1 AS "g [" FROM typed""",
        "UPDATE typed SET e = 1 RETURNING a, e",
        "PRAGMA user_version",
    ]
    drop_all(addr)
    ours = dbapi.connect(f"raftify://{addr}", timeout=60, detect_types=detect_types)
    with closing(ours), closing(sqlite3.connect(":memory:", detect_types=detect_types)) as theirs:
        for step in steps:
            assert outcome(ours, step) == outcome(theirs, step), step


def test_executemany_may_exceed_the_size_of_a_command(db: dbapi.Connection) -> None:
    rows = [(number, "x" * (1 << 20) if number < 17 else number) for number in range(10_050)]
    assert db.executemany("INSERT INTO t VALUES (?, ?)", rows).rowcount == len(rows)
    assert db.execute("SELECT count(*), sum(length(v) > 9) FROM t").fetchall() == [(len(rows), 17)]
    db.rollback()
    db.isolation_level = None
    with pytest.raises(sqlite3.IntegrityError):  # in the last of several batches
        db.executemany("INSERT INTO t VALUES (:id, :v)", [{"id": id, "v": v} for id, v in [*rows[14:], rows[-1]]])
    assert db.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
