"""Runs generated schemas and statements on a cluster and on plain SQLite, and compares every result and all rows.

Plain SQLite has the version that the nodes use: the bundled one for pages, and Python's for statements.
"""

import asyncio
import random
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import MembershipError, RaftServiceClient, Refused
from raftify_ffi._sql.node_store import SqlNodeStore
from raftify_ffi.kit import Database, Rows, SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import ProcessCluster, ProcessNode, serve
from support.plugins.leader_failures import Failure
from support.plugins.skips import not_applicable
from support.polling import TIMEOUT, until
from support.sql.clusters import pages_of, stores
from support.sql.plain_sqlite import PlainSqlite, bundled_version_environment

TABLES = ("users", "orders", "items")
Statement = tuple[str, list[Any]]
SEEDS = [0, pytest.param(1, marks=pytest.mark.deep)]
STEPS = 120
#: A large transaction spans several entries of this size.
MAX_PROPOSAL_SIZE = 64 << 10
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"
FUNCTIONS = "SELECT DISTINCT name, narg FROM pragma_function_list WHERE name GLOB '[a-z]*' ORDER BY 1, 2"
ARGUMENTS = ("2", "-1.5", "9.995", "'2024-02-29 12:00'", "'{\"a\": [1]}'", "'$.a'", "'Zoë'", "x'00ff'", "NULL")
#: Nodes reject these functions.
UNSAFE = ("fts3_tokenizer", "load_extension")
#: The results of these depend on the time, on chance, on the connection or on the build.
VOLATILE = ("current_", "fts5_locale", "random", "sqlite_compileoption_get", "total_changes")
NONDETERMINISTIC = ("random()", "randomblob(9000)", "datetime('now', 'localtime', 'subsec')")
OBSERVERS = (
    "SELECT changes(), last_insert_rowid()",
    "INSERT INTO log VALUES (changes(), last_insert_rowid())",
    "INSERT INTO log SELECT 'missed', 0 WHERE changes() = 0",
)


class Generator:
    """Generates statements. It uses few names and values, so that they conflict."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def table(self, name: str) -> str:
        key = self.pick("INTEGER PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT")
        unique = self.pick("", "", "UNIQUE", "CHECK (a < 9)", f"UNIQUE ON CONFLICT {self.pick('REPLACE', 'FAIL')}")
        action = self.pick("ON DELETE CASCADE", "ON DELETE SET NULL", "", "DEFERRABLE INITIALLY DEFERRED")
        return f"CREATE TABLE IF NOT EXISTS {name} (id {key}, a {unique}, b REFERENCES {self.pick(*TABLES)} {action})"

    def ddl(self) -> Statement:
        table, other = self.random.sample(TABLES, 2)
        name = self.pick("first", "second", "third")
        body = self.pick(
            "INSERT INTO log VALUES (new.id, new.a)",
            "INSERT INTO log VALUES (changes(), last_insert_rowid())",
            "INSERT INTO search (words) VALUES ('word' || new.a)",
            f"UPDATE {other} SET a = a + 1 WHERE id = new.a",
            f"SELECT RAISE({self.pick('ABORT', 'FAIL', 'ROLLBACK')}, 'no') WHERE new.a = 3",
            "SELECT RAISE(IGNORE) WHERE new.a = 2",
        )
        return self.pick(
            *map(self.table, TABLES),
            f"CREATE {self.pick('', 'UNIQUE')} INDEX {name} ON {table} ({self.pick('a', 'b, a')})",
            f"CREATE TRIGGER {name} {self.pick('BEFORE', 'AFTER')} INSERT ON {table} BEGIN {body}; END",
            f"DROP {self.pick('INDEX', 'TRIGGER')} {name}",
            f"DROP TABLE {table}",
            f"ALTER TABLE {table} ADD COLUMN {name} DEFAULT 7 CHECK ({name} > {self.pick(0, 7)})",
            f"ANALYZE {self.pick(table, '')}",
            f"PRAGMA user_version = {self.random.randrange(9)}",
        ), []

    def dml(self) -> Statement:
        table, other = self.random.sample(TABLES, 2)
        a, b = self.random.randrange(10), self.pick(None, None, 1, 2, 5)
        conflict = self.pick("", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ROLLBACK")
        return self.pick(
            *[(f"INSERT INTO {table} (a, b) VALUES (?, ?)", [a, b])] * 5,
            (f"INSERT {conflict} INTO {table} (id, a) VALUES (NULL, ?), (?, ?)", [a, b, a + 1]),
            (f"INSERT INTO {table} (id, a) VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET a = a + 1 RETURNING a", [a]),
            (f"UPDATE {conflict} {table} SET a = a + 1, b = ? WHERE a > ?", [b, a]),
            (f"WITH gone AS (SELECT ?) DELETE FROM {table} WHERE id IN gone", [a]),
            (f"INSERT INTO log SELECT x.a, y.a FROM {table} x, {other} y ORDER BY 1, 2 LIMIT 3", []),
            (f"SELECT * FROM {table} WHERE a >= ? ORDER BY id", [a]),
            ("INSERT INTO search (words) VALUES (?)", [f"word{a} word{b}"]),
            ("DELETE FROM search WHERE rowid = ?", [a]),
            ("SELECT rowid, words FROM search WHERE search MATCH ? ORDER BY rowid", [f"word{a}"]),
        )

    def statement(self) -> Statement:
        return self.ddl() if self.random.random() < 0.2 else self.dml()

    def bulk(self) -> Statement:
        return self.pick(
            *[(f"{NUMBERS} INSERT INTO large SELECT format('%.*c', 3000 + i, char(64 + i)) FROM n", [60])] * 3,
            ("UPDATE large SET v = lower(v) || rowid", []),
            ("DELETE FROM large WHERE rowid % 3", []),
            ("CREATE INDEX by_value ON large (v)", []),
            ("DROP INDEX by_value", []),
        )

    def call(self, name: str, count: int) -> str:
        return f'"{name}"({", ".join(self.random.choices(ARGUMENTS, k=count if count >= 0 else 2))})'

    def step(self) -> Statement:
        if self.random.random() < 0.2:
            return f"{self.pick('SAVEPOINT', 'SAVEPOINT', 'RELEASE', 'ROLLBACK TO')} {self.pick('x', 'y')}", []
        return self.statement()

    def observed(self, statements: list[Statement]) -> list[Statement]:
        """Adds statements that depend on the state of the connection, and some that explain others."""
        found: list[Statement] = []
        for statement in statements:
            found.append(statement)
            if self.random.random() < 0.1:
                sql, parameters = self.dml()
                found.append((f"EXPLAIN {self.pick('', 'QUERY PLAN')} {sql}", parameters))
            if self.random.random() < 0.6:
                found.append((self.pick(*OBSERVERS), []))
        return found


def replicates_pages() -> bool:
    return SqlNodeStore._request_pages.__module__ == SqlNodeStore.__module__  # `sql_statements` replaces it


def begin(plain: PlainSqlite) -> None:
    """Begins a transaction as a cluster does: `last_insert_rowid()` is 0, and `changes()` is 0, or 1 with statements."""
    if replicates_pages():  # otherwise SQLite plans with the statistics of an ANALYZE that was rolled back
        plain.execute("PRAGMA writable_schema = RESET")
    plain.execute("BEGIN")
    plain.execute("REPLACE INTO temp.start (rowid) VALUES (0)")
    if replicates_pages():
        plain.execute("DELETE FROM temp.start WHERE 0")


def flush(plain: PlainSqlite) -> None:
    """Flushes full-text indexes, as a cluster does after each call, and keeps the counters. Otherwise SQLite would
    flush them in a later statement, which could see that."""
    if replicates_pages():
        return  # only a cluster that replicates statements does
    changes, row_id = plain.execute("SELECT changes(), last_insert_rowid()")[0]
    plain.execute("SAVEPOINT flush")
    plain.execute("RELEASE flush")
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT ? FROM n LIMIT ?"
    for count in (1, changes):
        plain.execute(f"REPLACE INTO temp.start (rowid) {rows}", (row_id, count))


def plan_of(rows: Any, sql: str) -> list[str]:
    """Returns the steps or the opcodes of an `EXPLAIN`. Operands include addresses, and the schema cookie."""
    return [row[3 if "QUERY PLAN" in sql else 1] for row in rows] if replicates_pages() else []


def drops_referred_table(plain: PlainSqlite, sql: str) -> bool:
    """Returns whether a cluster may reject a statement that SQLite runs. `test_sqlite_drop_table.py` covers those."""
    if not sql.startswith("DROP TABLE") or plain.execute("PRAGMA foreign_keys") == [(0,)]:
        return False
    referring = """SELECT name FROM sqlite_master, pragma_foreign_key_list(name)
        WHERE "table" = ? AND on_delete != 'NO ACTION'"""
    children = plain.execute(referring, [sql.split()[-1]])
    return any(plain.execute(f"SELECT 1 FROM {child} WHERE b NOT NULL") for (child,) in children)


def expected_of(plain: PlainSqlite, sql: str, parameters: Any = ()) -> Any:
    try:
        cursor = plain.execute(sql, parameters)
        rows = cursor.fetchall()
    except sqlite3.Error as error:
        return f"sqlite3.{type(error).__name__}: {error}"
    if sql.startswith("EXPLAIN"):
        return plan_of(rows, sql)
    is_dml = sql.startswith(("INSERT", "UPDATE", "DELETE", "WITH"))
    count = plain.execute("SELECT changes()")[0][0] if is_dml else 0
    row_id = cursor.lastrowid if count and "INSERT" in sql and "DO UPDATE" not in sql else None
    return rows, [name for name, *_ in cursor.description or ()] if rows else [], count, row_id


def described(rows: Rows, sql: str) -> Any:
    if sql.startswith("EXPLAIN"):
        return plan_of(rows, sql) if rows.columns else None
    return list(rows), list(rows.columns) if rows else [], rows.rowcount, None if "DO UPDATE" in sql else rows.lastrowid


async def outcome_of(call: Awaitable[Any]) -> Any:
    try:
        return await call
    except Refused as error:
        return f"{error.code}: {error}" if error.committed is False else f"logged: {error}"


async def compare_command(db: Database, plain: PlainSqlite, statements: list[Statement]) -> None:
    begin(plain)
    expected: Any = []
    is_interactive = any(sql.startswith("EXPLAIN") and "QUERY PLAN" not in sql for sql, _ in statements)
    statements = list(statements)
    for position, statement in enumerate((*statements, ("COMMIT", []))):
        if drops_referred_table(plain, statement[0]):
            statement = statements[position] = "SELECT 1", []
        expected.append(expected_of(plain, *statement))
        if isinstance(expected[-1], str):
            plain.rollback()
            break
        if is_interactive and plain.in_transaction:
            flush(plain)
    found = await outcome_of(db.transaction(statements, timeout=TIMEOUT))
    if isinstance(found, str):
        assert found == expected[-1], statements
    else:
        assert [described(rows, sql) for rows, (sql, _) in zip(found, statements)] == expected[:-1], statements
        assert not isinstance(expected[-1], str), statements


async def compare_transaction(db: Database, plain: PlainSqlite, generator: Generator) -> None:
    foreign_keys = generator.pick(True, True, False)
    plain.execute(f"PRAGMA foreign_keys = {foreign_keys}")
    begin(plain)
    tx = await db.begin(foreign_keys=foreign_keys, timeout=TIMEOUT)
    for sql, parameters in generator.observed([generator.step() for _ in range(generator.pick(1, 4, 10))]):
        if drops_referred_table(plain, sql):
            continue
        found = await outcome_of(tx.execute(sql, parameters, timeout=TIMEOUT))
        assert (found if isinstance(found, str) else described(found, sql)) == expected_of(plain, sql, parameters), sql
        assert tx.active == plain.in_transaction, sql
        if not tx.active:
            break
        flush(plain)
    if tx.active and generator.pick(True, True, True, False):
        expected = expected_of(plain, "COMMIT")
        assert await outcome_of(tx.commit()) == (expected if isinstance(expected, str) else None)
    await tx.rollback()
    plain.rollback()
    plain.execute("PRAGMA foreign_keys = ON")


async def copy_result(db: Database, plain: PlainSqlite, expression: str) -> None:
    """Stores a value on the cluster, and then the acknowledged one in plain SQLite."""
    ((value,),) = await db.execute(f"INSERT INTO log VALUES ({expression}, 0) RETURNING x", timeout=TIMEOUT)
    plain.execute("INSERT INTO log VALUES (?, 0)", [value])


async def compare_steps(db: Database, plain: PlainSqlite, generator: Generator, seed: int) -> AsyncIterator[int]:
    """Creates a schema, and yields the number of each step after it has run."""
    assert await db.query("SELECT sqlite_version()", timeout=TIMEOUT) == plain.execute("SELECT sqlite_version()")
    plain.execute("PRAGMA foreign_keys = ON")
    plain.execute("CREATE TABLE temp.start (unused)")
    search = f"VIRTUAL TABLE search USING {generator.pick('fts4', 'fts5')}" if seed % 2 else "TABLE search "
    schema = ["CREATE TABLE log (x, y)", "CREATE TABLE large (v)", f"CREATE {search}(words)"]
    await compare_command(db, plain, [(sql, []) for sql in (*schema, *map(generator.table, TABLES))])
    functions = [one for one in plain.execute(FUNCTIONS) if one[0] not in UNSAFE][seed % 2 :: 2]  # two seeds cover all
    for number in range(1, STEPS + 1):
        if generator.random.random() < 0.25:
            await compare_transaction(db, plain, generator)
        else:
            statements = generator.observed([generator.statement() for _ in range(generator.pick(1, 1, 3))])
            for _ in range(generator.pick(1, 1, 1, 3)):  # a node treats a repeated statement differently
                await compare_command(db, plain, statements)
        if replicates_pages():
            for name, count in functions[number - 1 :: STEPS]:
                call = generator.call(name, count)
                if name.startswith(VOLATILE):
                    await copy_result(db, plain, f"hex({call})")  # the result may be text that is not UTF-8
                else:
                    await compare_command(db, plain, [(f"INSERT INTO log SELECT ?, {call} RETURNING y", [call])])
            if number % 10 == 0:
                await copy_result(db, plain, generator.pick(*NONDETERMINISTIC))
                await compare_command(db, plain, [generator.bulk(), generator.statement()])
            if number % 50 == 0:
                await db.execute("VACUUM", timeout=TIMEOUT)
                plain.execute("VACUUM")
        yield number


def contents(db: Any, *, with_index: bool) -> dict[str, Any]:
    """Returns the schema and all rows. The layout of the full-text index is compared only between nodes."""
    schema = db.execute("SELECT type, name, sql FROM sqlite_master WHERE name != '_raftify' ORDER BY name").fetchall()
    schema = [row for row in schema if with_index or not row[1].startswith(("search_", "sqlite_stat"))]
    found = {"schema": schema, "version": db.execute("PRAGMA user_version").fetchall()}
    for kind, name, _ in schema:
        if kind == "table":
            found[name] = sorted(db.execute(f"SELECT * FROM {name}"), key=repr)
    return found


async def compare_files(db: Database, plain: PlainSqlite, paths: list[Path]) -> None:
    files = []
    for path in paths:
        with closing(sqlite3.connect(path)) as file:
            assert contents(file, with_index=False) == contents(plain, with_index=False)
            files.append(contents(file, with_index=True))
    assert files[0] == files[1] == files[2]
    if replicates_pages():
        assert len(set(map(pages_of, paths))) == 1
        found = await db.query("PRAGMA integrity_check", timeout=TIMEOUT)
        assert found == plain.execute("PRAGMA main.integrity_check") == [("ok",)]


@pytest.fixture
def plain(request: pytest.FixtureRequest) -> Iterator[PlainSqlite]:
    has_pages = getattr(request, "param", "pages") == "pages"
    if not has_pages:
        request.getfixturevalue("sql_statements")
    with closing(PlainSqlite(bundled_version_environment() if has_pages else None)) as db:
        if has_pages and not db.execute("SELECT sqlite_compileoption_used('ENABLE_DBPAGE_VTAB')")[0][0]:
            not_applicable("this Python cannot load another SQLite")
        yield db


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("plain", ["statements", "pages"], indirect=True)
async def test_a_cluster_agrees_with_plain_sqlite(
    plain: PlainSqlite, raft_cluster: RaftClusters, tmp_path: Path, seed: int
) -> None:
    generator = Generator(seed)
    cluster = await raft_cluster(
        stores(tmp_path), trailing_entries=0, verify_results=True, max_proposal_size=MAX_PROPOSAL_SIZE
    )
    async with RaftServiceClient.connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        async for number in compare_steps(db, plain, generator, seed):
            member = generator.pick(*cluster.nodes)
            if number % 40 == 10:
                await member.restart()
            elif number % 40 == 20:
                await member.raft.snapshot()
            elif number % 40 == 30:
                with suppress(MembershipError):  # on a busy machine, no follower may be ready
                    await client.transfer_leader(timeout=TIMEOUT)
            elif number == 40:  # the follower catches up from a snapshot
                leader = await cluster.wait_for_leader(timeout=TIMEOUT)
                absent = next(one for one in cluster.nodes if one is not leader)
                await absent.kill()
            elif number == 45:
                await leader.raft.snapshot()
                await absent.start()
        await cluster.settle()
        await compare_files(db, plain, [tmp_path / f"{one.id}.db" for one in cluster.nodes])


@pytest.mark.deep
@pytest.mark.parametrize("seed", SEEDS)
async def test_processes_with_different_system_sqlites_agree_with_plain_sqlite_through_kills(
    plain: PlainSqlite, tmp_path: Path, seed: int, failure: Failure
) -> None:
    generator = Generator(seed)
    settings = {"max_proposal_size": MAX_PROPOSAL_SIZE, "trailing_entries": 0}
    cluster = ProcessCluster(tmp_path, serve("--sql", **settings))
    # The Python of node 1 has the bundled version, and the others have the system's.
    cluster[1].program = serve("--sql", environment=bundled_version_environment(), **settings)

    async def fail_soon(node: ProcessNode) -> None:
        await asyncio.sleep(generator.random.random() / 20)
        failure.fail_process(node.process)

    with cluster:
        async with RaftServiceClient.connect(cluster.url()) as client:
            db = SqliteStore.on(client)
            async for number in compare_steps(db, plain, generator, seed):
                victim = generator.pick(*cluster.nodes)
                if number % 30 == 10:  # at a random point of a large transaction
                    if number != 70:
                        victim = await asyncio.to_thread(cluster.leader)
                    statements = [generator.bulk() for _ in range(3)]
                    await asyncio.gather(compare_command(db, plain, statements), fail_soon(victim))
                    await asyncio.to_thread(victim.restart)
                elif number % 30 == 20:
                    await client.snapshot(timeout=TIMEOUT)
                elif number % 30 == 0:
                    await asyncio.to_thread(cluster.transfer, cluster[number // 30 % 3 + 1])
            paths = [tmp_path / f"logs/sql-{node.id}/data.db" for node in cluster.nodes]
            await until(lambda: len(set(map(pages_of, paths))) == 1)
            await compare_files(db, plain, paths)
