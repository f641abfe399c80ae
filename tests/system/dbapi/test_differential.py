"""Generated calls have the same outcomes on the DB-API module and on `sqlite3`.

What the generators avoid is listed under "Differences from sqlite3" in docs/guides/sqlalchemy.md.
"""

import asyncio
import collections
import decimal
import enum
import random
import sqlite3
import warnings
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from raftify_ffi import dbapi
from raftify_ffi._sql.client import attempts, results
from raftify_ffi._sql.client.like import CaseSensitiveLike
from raftify_ffi._sql.node.pages import native
from support.polling import eventually
from support.sql.dbapi_connections import drop_all, set_isolation_level

pytestmark = pytest.mark.xdist_group("dbapi_differential")
MISUSE = (sqlite3.InterfaceError, sqlite3.Warning, sqlite3.ProgrammingError, TypeError, ValueError)
SEEDS = range(2)


class Colour(str, enum.Enum):
    RED = "red"


class Point:
    def __conform__(self, protocol: object) -> str:
        return "1;2"


class Indexed:
    """A sequence that is not registered as one."""

    def __len__(self) -> int:
        return 2

    def __getitem__(self, index: int) -> int:
        return [7, 8][index]


def named_row(cursor: Any, row: tuple[Any, ...]) -> dict[str, Any]:
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, v);
CREATE TABLE child (parent REFERENCES t DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE strict_child (parent REFERENCES t);
CREATE TABLE keyed (name TEXT PRIMARY KEY, n) WITHOUT ROWID;
CREATE TABLE item (id INTEGER PRIMARY KEY, n);
CREATE TABLE part (item REFERENCES item ON DELETE CASCADE);
CREATE VIEW items AS SELECT * FROM item;
CREATE TRIGGER add_parts AFTER INSERT ON item BEGIN
    INSERT INTO part VALUES (new.id), (new.id);
    SELECT CASE new.n WHEN 1 THEN RAISE(FAIL, 'a') WHEN 2 THEN RAISE(ABORT, 'b') WHEN 3 THEN RAISE(ROLLBACK, 'c') END;
END;
CREATE TRIGGER add_item INSTEAD OF INSERT ON items BEGIN INSERT INTO item (n) VALUES (total_changes() + 9); END;
"""
VALUES = [
    *["None", "True", "-2**63", "1.5", "float('inf')", "float('nan')", "''", "'Blue'", "'blue'", "'é\\0x'", "b''"],
    *["bytearray(b'a')", "memoryview(b'b')", "Colour.RED", "Point()"],
]
BAD_VALUES = ["2**63", "object()", "decimal.Decimal(1)", "[1]", "'\\ud800'"]
STATEMENTS = [
    *["INSERT INTO t VALUES ({n}, 'a')", "INSERT OR ROLLBACK INTO t VALUES ({n}, 'b')", "INSERT INTO t (v) VALUES (1)"],
    *["REPLACE INTO t VALUES ({n}, x'00')", "INSERT OR IGNORE INTO t VALUES ({n}, 'Blue');", "DELETE FROM keyed"],
    *["INSERT INTO t VALUES ({n}, 0) ON CONFLICT (id) DO UPDATE SET v = 'again'", "REPLACE INTO keyed VALUES ({n}, 1)"],
    *["UPDATE t SET v = 1.5 WHERE id > {n}", " /* c */ delete FROM t WHERE id = {n}", "INSERT INTO child VALUES ({n})"],
    *["INSERT INTO strict_child VALUES ({n})", "DELETE FROM strict_child", "DELETE FROM child"],
    *[
        "SELECT * FROM t",
        "SELECT * FROM t",
        "SELECT * FROM child",
        "SELECT * FROM missing",
        "VALUES (1, 'a'), (2, 'b')",
    ],
    # In some builds of SQLite, such as Debian's, `LIKE` matches no blob.
    "SELECT id, id, v AS 'a b' FROM t WHERE CAST(v AS TEXT) LIKE 'b%'",
    "SELECT 'a' LIKE 'A', v NOT LIKE '_lue' FROM t",
    *["", "-- nothing", "SELECT 1; SELECT 2", "SELEC 1", "CREATE TABLE other{n} (a)", "DROP TABLE other{n}"],
    *["BEGIN", "BEGIN IMMEDIATE", "begin exclusive transaction", "COMMIT", "END", "ROLLBACK"],
    *["SAVEPOINT {s}", "SAVEPOINT {s}", "RELEASE {s}", "RELEASE SAVEPOINT {s}", "ROLLBACK TO {s}"],
    *["PRAGMA table_info(t)", "PRAGMA user_version", "PRAGMA user_version = {n}"],
    *["PRAGMA journal_mode", "PRAGMA journal_mode = WAL", "PRAGMA encoding", "PRAGMA encoding = 'UTF-8'"],
    *["PRAGMA auto_vacuum", "PRAGMA locking_mode", "PRAGMA shrink_memory", "PRAGMA count_changes = OFF"],
    *["PRAGMA busy_timeout = {n}0000", "PRAGMA busy_timeout", "PRAGMA missing.cache_size"],
    # Without an argument, the order of the tables is unspecified.
    *["PRAGMA foreign_key_check(child)", "PRAGMA foreign_key_check(strict_child)"],
    # SQLite forgets a size of 0 when it reloads the schema.
    *["PRAGMA cache_size", "PRAGMA cache_size = {n}00"],
]
COUNTERS = "SELECT changes(), Total_Changes( ), last_insert_rowid(), 'changes()'"
#: Statements that read the connection's counters, or change them through triggers and foreign keys, or as they fail.
COUNTED_STATEMENTS = [
    *[COUNTERS, "INSERT INTO t (v) VALUES (changes() || ' ' || total_changes() || ' ' || last_insert_rowid())"],
    *["INSERT INTO item (n) VALUES (0), (0)", "INSERT INTO items VALUES (1, 1)", "SELECT * FROM item"],
    *["DELETE FROM item WHERE id % {n} = 0", "UPDATE item SET n = 0 WHERE id > {n}", "DELETE FROM part"],
    *["INSERT INTO t VALUES (NULL, 1), ({n}, 2)"],
    *["INSERT INTO t VALUES ('no row id', 1)", "UPDATE missing SET v = 1", "DELETE FROM t WHERE id = ?"],
]
#: Calls that keep some of their changes when they fail.
PARTIAL_WRITES = [
    "execute('INSERT OR FAIL INTO t VALUES (NULL, 1), (NULL, 2), ({n}, 3)')",
    "execute('UPDATE OR FAIL t SET id = id + {n} WHERE id % 3 > 0')",
    "execute('INSERT INTO item (n) VALUES (0), ({n})')",
    "executemany('INSERT INTO t VALUES (?, 0)', [[None], [None], [{n}], [None]])",
    "executemany('INSERT INTO item (n) VALUES (?), (0)', [[0], [{n}], [0]])",
    "executemany('INSERT INTO t (v) VALUES (?)', [[1], [2], [3, 4]])",
]
PRAGMAS = [
    *["foreign_keys", "foreign_keys", "case_sensitive_like", "recursive_triggers", "legacy_alter_table"],
    *["read_uncommitted", "analysis_limit", "automatic_index", "journal_size_limit", "trusted_schema"],
    "wal_autocheckpoint",
]
CALLS = [
    *["{on}.execute({sql!r})"] * 24,
    *["{on}.execute({counted!r})", "all_or_nothing(lambda: {on}.{partial})"] * 8,
    *["{on}.execute('PRAGMA {pragma}')", "{on}.execute('pragma main.{pragma} = {flag};')"],
    *["{on}.execute('PRAGMA {pragma}({flag})')", "read_only({write!r})"],
    *["{on}.execute('INSERT INTO t (v) VALUES (?)', [{value}])", "{on}.execute('SELECT ?, typeof(?1)', ({value},))"]
    * 2,
    *["{on}.execute('SELECT :a, @b, $a', dict(a={value}, b=1, unused=object()))", "{on}.execute('SELECT ?', [{bad}])"],
    *["{on}.execute('SELECT :a, :b', collections.defaultdict(int, a=1))", "{on}.execute('SELECT :a', dict(b=1))"],
    *["{on}.execute('SELECT ?, ?', Indexed())", "{on}.execute('SELECT ?, ?', 'ab')", "{on}.execute('SELECT ?', [])"],
    *["{on}.execute('SELECT ?', 1)", "{on}.execute('SELECT ?', iter([1]))", "{on}.execute('SELECT 1', None)"],
    *["{on}.execute('SELECT ?', dict(a=1))", "{on}.execute(b'SELECT 1')", "{on}.execute('SELECT ?', [1, 2])"],
    *["{on}.executemany('UPDATE t SET v = ? WHERE id <= ?', (({value}, n) for n in range({n} - 1)))"] * 2,
    *["{on}.executemany('REPLACE INTO keyed VALUES (:k, 2)', [dict(k='a'), dict(k='b')])"],
    *["{on}.executemany('SELECT ?', [[1]])", "{on}.executemany('DELETE FROM t', 1)", "db.executescript(1)"],
    *["db.executescript('UPDATE t SET v = {n}; SELECT 1; -- end')", "db.executescript('BEGIN; DELETE FROM keyed;')"],
    *["db.executescript('DELETE FROM child; SELECT * FROM missing; DELETE FROM t')"],
    *["setattr(cursor, 'arraysize', {n})", "cursor.connection is db", "cursor.setinputsizes([1])", "renew_cursor()"],
    *["cursor.setoutputsize(1)", "type(db.cursor(factory=Subclass)).__name__", "db.cursor(lambda _: 1)"],
    *["setattr({on}, 'row_factory', {factory})", "setattr(db, 'text_factory', {text})"],
    *["set_level({level})", "db.commit()", "db.commit()", "db.rollback()", "in_block({sql!r})"] * 2,
    *["db.create_function('unused{unique}', 1, len, deterministic=True)", "db.create_collation('unused{unique}', max)"],
    "db.execute('INSERT INTO item (n) VALUES (0), (0), (0) RETURNING id')",
    "in_block('INSERT INTO item (n) VALUES (0), (abs(-9223372036854775807 - 1))')",
    *["setattr(db, 'autocommit', {mode})"] * 2,
]
FETCHES = ["cursor.fetchone()", "cursor.fetchmany()", "cursor.fetchmany(size=2)", "next(cursor)"]
#: The calls that close the cursor and the connection, and later ones.
LAST_CALLS = [
    *["cursor.close()", "cursor.close()", "cursor.fetchall()", "cursor.execute('SELECT 1')", "renew_cursor()"],
    *["db.close()", "db.close()", "db.commit()", "db.cursor()", "cursor.fetchone()"],
    *["db.create_function('f', 1, len)", "in_block('SELECT 1')", "db.in_transaction", "db.total_changes"],
]


def generate(choices: random.Random) -> str:
    choose, n = choices.choice, choices.randint(1, 6)
    return choose(CALLS).format(
        on=choose(["db", "cursor", "cursor"]),
        sql=choose(STATEMENTS).format(n=n, s=choose(["a", '"A"', "b"])),
        counted=choose(COUNTED_STATEMENTS).format(n=n),
        partial=choose(PARTIAL_WRITES).format(n=n),
        write=choose(["DELETE FROM t", "CREATE TABLE new (a)", "PRAGMA user_version = 9", "SELECT * FROM t"]),
        n=n,
        unique=choices.getrandbits(32),
        pragma=choose(PRAGMAS),
        flag=choose(["ON", "off", "1", "0", "true", "no", "2", '"yes"']),
        value=choose(VALUES),
        bad=choose(BAD_VALUES),
        factory=choose(["None", "None", "sqlite3.Row", "named_row"]),
        text=choose(["str", "str", "bytes", "bytearray", "len"]),
        level=choose(["None", "''", "''", "'deferred'", "'IMMEDIATE'", "'serializable'", "1"]),
        mode=choose(["True", "False", "-1", "-1", "0"]),
    )


class Subject:
    """A connection of either module, with one cursor."""

    def __init__(self, module: Any, db: Any) -> None:
        self.db, self.module = db, module
        self.names = {**globals(), "db": db, "renew_cursor": self.renew_cursor, "in_block": self.in_block}
        self.names.update(
            read_only=self.read_only, all_or_nothing=self.all_or_nothing, set_level=partial(set_isolation_level, db)
        )
        self.names.update(Subclass=type("Subclass", (module.Cursor,), {}), collections=collections, decimal=decimal)
        db.executescript(SCHEMA)
        self.renew_cursor()

    def renew_cursor(self) -> None:
        self.names["cursor"] = self.db.cursor()

    def in_block(self, sql: str) -> None:
        with self.db:
            self.db.execute("UPDATE t SET v = 'block' WHERE id = 1")
            self.db.execute(sql)

    def read_only(self, sql: str) -> list[Any]:
        self.db.execute("PRAGMA query_only = ON")
        try:
            return self.db.execute(sql).fetchall()
        finally:
            self.db.execute("PRAGMA query_only = OFF")

    def all_or_nothing(self, write: Callable[[], Any]) -> object:
        """Gives `sqlite3` a documented difference: in autocommit mode, a call that fails keeps none of its rows."""
        db, mode = self.db, getattr(self.db, "autocommit", -1)
        is_autocommit = not db.in_transaction and (mode != -1 or db.isolation_level is None)
        if self.module is dbapi or not is_autocommit:
            return self.plain(write())
        db.execute("BEGIN")
        try:
            result = self.plain(write())
        except sqlite3.Error:
            if db.in_transaction:
                db.execute("ROLLBACK")
            raise
        db.execute("COMMIT")
        return result

    def plain(self, value: Any) -> object:
        if isinstance(value, self.module.Cursor):
            rows = None if value is self.names["cursor"] else self.plain(value.fetchall())
            return "cursor", value.description, value.rowcount, value.lastrowid, value.arraysize, rows
        if isinstance(value, sqlite3.Row):
            return "row", value.keys(), repr(tuple(value))
        return list(map(self.plain, value)) if isinstance(value, list) else repr(value)

    def outcome(self, call: str) -> object:
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)
                result = self.plain(eval(call, self.names))
        except Exception as error:
            # SQLite's own messages must be the same. Python's differ between its releases.
            is_from_sqlite = isinstance(error, (sqlite3.OperationalError, sqlite3.IntegrityError))
            kinds = [kind for kind in (OverflowError, StopIteration) if isinstance(error, kind)]
            result = (type(error), str(error)) if is_from_sqlite else (*kinds, "misuse")
            if not (is_from_sqlite or kinds or isinstance(error, MISUSE)):
                raise
            if is_from_sqlite:
                result += (error.sqlite_errorcode, error.sqlite_errorname)
        return result

    def state(self) -> object:
        return self.db.in_transaction, self.db.total_changes, self.db.isolation_level


@pytest.fixture
def addr(sql_addr: str) -> str:
    return sql_addr


@pytest.fixture
def batches(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With an odd seed, results arrive in tiny batches, and are spooled to a file."""
    if seed % 2:
        monkeypatch.setattr(attempts, "BATCH_BYTES", 8)
        monkeypatch.setattr(native, "BATCH_BYTES", 8)
        monkeypatch.setattr(results, "_MEMORY_BYTES", 30)


@pytest.mark.usefixtures("batches")
@pytest.mark.parametrize("is_local", [False, True], ids=["remote", "local"])
@pytest.mark.parametrize("seed", SEEDS)
def test_generated_calls_have_the_outcomes_of_sqlite3(addr: str, tmp_path: Path, seed: int, is_local: bool) -> None:
    drop_all(addr)
    choices = random.Random(seed)
    options = {"timeout": 60, "isolation_level": choices.choice(["", None]), "check_same_thread": False}
    options |= {"detect_types": 0, "cached_statements": 0, "uri": False}
    with (
        closing(dbapi.connect(f"raftify://{addr}" + f"?local={addr}" * is_local, **options)) as db,
        closing(sqlite3.connect(tmp_path / "model.db", **options)) as model,
        db.read_scope(),
    ):
        model.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")
        ours, theirs = Subject(dbapi, db), Subject(sqlite3, model)
        if is_local:
            eventually("a query runs on the file", lambda: db.execute("SELECT 1") and db._local.queries)
        calls = []
        for _ in range(300):
            calls.append(generate(choices))
            if calls[-1].startswith(
                ("cursor.execute('", 'cursor.execute("')
            ):  # `sqlite3` runs a statement until its last row is fetched
                calls += [*choices.sample(FETCHES, choices.randrange(3)), "cursor.fetchall()"]
            if choices.random() < 0.3:
                calls.append(f"db.execute({COUNTERS!r})")
        for number, call in enumerate(calls, start=1):
            found, expected = ((one.outcome(call), one.state()) for one in (ours, theirs))
            assert found == expected, "\n".join(calls[:number])
        for call in LAST_CALLS:
            assert ours.outcome(call) == theirs.outcome(call), call


@pytest.mark.parametrize("level", [None, "", "deferred", "immediate", "EXCLUSIVE"])
def test_a_write_under_query_only_begins_a_transaction_as_in_sqlite3(addr: str, level: str | None) -> None:
    drop_all(addr)
    with (
        closing(dbapi.connect(f"raftify://{addr}", timeout=60, isolation_level=level)) as db,
        closing(sqlite3.connect(":memory:", isolation_level=level)) as model,
    ):
        ours, theirs = Subject(dbapi, db), Subject(sqlite3, model)
        writes = ["db.execute('DELETE FROM t')", "db.executemany('DELETE FROM t WHERE id = ?', [[1], [2]])"]
        for write in writes:
            query_only, counters = "db.execute('PRAGMA query_only = ON')", f"db.execute({COUNTERS!r})"
            insert = "db.executescript('PRAGMA query_only = OFF; BEGIN; INSERT INTO t (v) VALUES (1)')"
            calls = [query_only, write, counters, "db.execute('BEGIN')", write, "db.rollback()"]
            for call in [*calls, insert, query_only, write, counters, counters, "db.rollback()", counters]:
                assert (ours.outcome(call), ours.state()) == (theirs.outcome(call), theirs.state()), call


ROW_STATEMENTS = [sql for sql in STATEMENTS if sql.startswith(("INSERT", "REPLACE", "UPDATE", "DELETE", "SELECT *"))]
ALL_ROWS = """
SELECT 't', * FROM t UNION ALL SELECT 'keyed', * FROM keyed
UNION ALL SELECT 'child', rowid, * FROM child UNION ALL SELECT 'strict_child', rowid, * FROM strict_child
"""


def run_on_model(model: sqlite3.Connection, sql: str) -> object:
    try:
        cursor = model.execute(sql)
    except sqlite3.Error as error:
        return repr(error)
    return cursor.fetchall() if cursor.description else cursor.rowcount


@pytest.mark.usefixtures("batches")
@pytest.mark.parametrize("seed", SEEDS)
async def test_cancelled_asyncio_transactions_have_the_outcomes_of_sqlite3(addr: str, seed: int) -> None:
    drop_all(addr)
    choices = random.Random(seed)
    engine = create_async_engine(f"sqlite+raftify://{addr}?timeout=60")

    async def transact(statements: list[str], outcomes: list[object], steps: asyncio.Queue[None]) -> None:
        """Puts an item in `steps` before connecting, before each statement and before the commit."""
        steps.put_nowait(None)
        async with engine.connect() as connection:
            for sql in statements:
                steps.put_nowait(None)
                try:
                    result = await connection.exec_driver_sql(sql)
                    outcomes.append(result.all() if result.returns_rows else result.rowcount)
                except sa.exc.DBAPIError as error:
                    outcomes.append(repr(error.orig))
            steps.put_nowait(None)
            await connection.commit()

    def committed_rows() -> list[Any]:
        with observer:
            observer.execute("BEGIN IMMEDIATE")  # waits for a commit that is in flight
            return observer.execute(ALL_ROWS).fetchall()

    with (
        closing(dbapi.connect(f"raftify://{addr}", timeout=60, check_same_thread=False)) as observer,
        closing(sqlite3.connect(":memory:")) as model,
    ):
        observer.executescript(SCHEMA)
        model.executescript(SCHEMA)
        for _ in range(60):
            statements = [sql.format(n=choices.randint(1, 6)) for sql in choices.choices(ROW_STATEMENTS, k=3)]
            outcomes, steps = [], asyncio.Queue()
            task = asyncio.create_task(transact(statements, outcomes, steps))
            for _ in range(choices.randint(1, len(statements) + 2)):
                await steps.get()
            await asyncio.wait([task], timeout=choices.choice([0, 0, choices.random() * 0.005, None]))
            task.cancel()
            await asyncio.wait([task])

            before = model.execute(ALL_ROWS).fetchall()
            assert outcomes == [run_on_model(model, sql) for sql in statements[: len(outcomes)]], statements
            after, found = model.execute(ALL_ROWS).fetchall(), await asyncio.to_thread(committed_rows)
            if not task.cancelled():
                task.result()
                assert found == after, statements
            elif len(outcomes) < len(statements):
                assert found == before, statements
            else:
                assert found in (before, after), statements
            if found == after:
                model.commit()
            else:
                model.rollback()
    await engine.dispose()


OPERANDS = [
    *[
        "p",
        "t.p",
        "(p)",
        "p || '%'",
        "'%' || p COLLATE NOCASE",
        "lower(p)",
        "CAST(p AS TEXT)",
        "(SELECT p)",
        "?1",
        "-1.5e+3",
    ],
    *["CASE WHEN v LIKE 'a%' THEN p ELSE end END", "max(p) OVER ()", "iif(v LIKE p, 'A%', p)", "1 <= 2", "x'41' || ''"],
    '"like"',
]
EXPRESSIONS = [
    *[
        "v LIKE {}",
        "v not like {}",
        "v LIKE {} ESCAPE '{e}'",
        "like({}, v)",
        "NOT like({}, v, '{e}')",
        "v LIKE {} <> 1",
    ],
    *[
        "v LIKE /* LIKE */ {} AND 'LIKE' = 'LIKE'",
        "v LIKE {} IS NULL",
        "like LIKE {} = t.like",
        "(v LIKE {}) + 1 AS like",
    ],
    *["v LIKE {} LIKE 1", "v LIKE {} IN (1) name", "CASE WHEN v LIKE {} THEN 'yes' END"],
]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_rewritten_like_has_the_results_of_case_sensitive_like(seed: int) -> None:
    choices = random.Random(seed)

    def text() -> str:
        return "".join(choices.choices("aaAA%%_[]*?^\\'é", k=choices.randrange(4)))

    rows = [(text(), text(), text(), text()) for _ in range(400)]
    rows += [(value, value, value, value) for value, *_ in rows] + [("".join(row[0] * 2), *row[1:]) for row in rows]
    with closing(sqlite3.connect(":memory:")) as plain, closing(sqlite3.connect(":memory:")) as model:
        for db in (plain, model):
            db.execute("CREATE TABLE t (v, p, like, end)")
            db.executemany("INSERT INTO t VALUES (?, ?, ?, ?)", [*rows, (None, "a", 1, 1), ("a", None, 1, 1)])
        model.execute("PRAGMA case_sensitive_like = ON")
        for _ in range(60):
            expression = choices.choice(EXPRESSIONS)
            operand, escape = choices.choice(OPERANDS), choices.choice(["\\", "^", "a", "''"])
            sql = f"SELECT ?1, {expression.format(operand, e=escape)} FROM t -- end"
            like, parameters = CaseSensitiveLike(sql), [text()]
            found, expected = plain.execute(like.sql, parameters), model.execute(sql, parameters)
            assert found.fetchall() == expected.fetchall(), sql
            assert like.original_name(found.description[1][0]) == expected.description[1][0]
