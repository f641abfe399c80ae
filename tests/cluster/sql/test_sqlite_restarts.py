"""The outcome of an SQL command does not depend on restarts, restores, batches or anything a connection has cached."""

import asyncio
import random
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused
from raftify_ffi._sql.commands import join_commands, with_single_caller_flag, write_command, write_statement
from raftify_ffi._sql.format import read_answers
from raftify_ffi._sql.legacy.statements import Statements
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT
from support.sql.store_driver import Alone, copied, opened

pytestmark = pytest.mark.usefixtures("sql_statements")

LAST = 2**63 - 1
#: The first statement of a shared command from an older client. It is stored in logs, so it is spelled out here.
OLD_GUARD = (
    "SELECT sqlite_source_id(name) AS alone FROM sqlite_master WHERE sql LIKE '%deferred%'"
    " OR sql LIKE '%last_insert_rowid%' OR sql LIKE CASE type WHEN 'table' THEN '%(%changes%(%' ELSE '%changes%(%' END"
)
FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {}) INSERT INTO {} SELECT {} FROM n"


def command(*statements: Any) -> bytes:
    """Encodes statements, each SQL or (SQL, parameters), as one command."""
    return write_command([(one, [()]) if isinstance(one, str) else (one[0], [one[1]]) for one in statements])


def shared(sql: str, rows: list[Any], *, by_old_client: bool = False) -> bytes:
    """Encodes the writes of several callers as one command."""
    if by_old_client:
        return msgpack.encode([[OLD_GUARD, []], *([sql, row] for row in rows)])
    return join_commands([(write_statement(sql, row), 1) for row in rows])


class Generator:
    """Generates commands. It uses few names, so that statements repeat and meet tables that have changed."""

    TABLES = ("price_changes", "users", "offers")
    OTHERS = ("first", "second", "third", "deferred_jobs")

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        #: Format 1 keeps the dependencies on the connection that format 2 removes, so it gets a subset.
        self.format = 1

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def table(self, name: str) -> str:
        key = self.pick("INTEGER PRIMARY KEY", "INTEGER PRIMARY KEY AUTOINCREMENT", "INTEGER")
        parent = f"REFERENCES {self.pick(*self.TABLES)} (id)"
        a = self.pick(
            *[""] * 6,
            "UNIQUE",
            "UNIQUE ON CONFLICT REPLACE",
            "CHECK (a < 40)",
            f"{parent} ON DELETE CASCADE",
            f"{parent} DEFERRABLE INITIALLY DEFERRED",
        )
        b = self.pick(*[""] * 6, "DEFAULT (random())", "DEFAULT (last_insert_rowid())", "DEFAULT (changes())")
        return f"CREATE TABLE IF NOT EXISTS {name} (id {key}, a {a}, b {b})"

    def ddl(self) -> str:
        table, other = self.random.sample(self.TABLES, 2)
        name = self.pick(*self.OTHERS)
        action = self.pick(
            "INSERT INTO log (a, b) VALUES (new.a, last_insert_rowid())",
            "INSERT INTO log (a, b) VALUES (new.a, changes())",
            f"UPDATE {other} SET b = new.a WHERE id = 1",
            "SELECT RAISE(IGNORE) WHERE new.a = 2",
            "SELECT RAISE(ROLLBACK, 'no') WHERE new.a = 3",
        )
        choices = [
            *[self.table(table)] * 4,
            *[f"CREATE INDEX {name} ON {table} ({self.pick('a', 'b', 'a DESC, b')})"] * 3,
            *[f"DROP INDEX {name}"] * 2,
            f"CREATE UNIQUE INDEX {name} ON {table} (a) WHERE b != 'deferred'",
            f"CREATE TRIGGER {name} {self.pick('BEFORE', 'AFTER')} INSERT ON {table} BEGIN {action}; END",
            f"DROP TRIGGER {name}",
            f"CREATE VIEW recent AS SELECT a, {self.pick('b', 'changes()')} FROM {table}",
            "DROP VIEW recent",
            f"DROP TABLE {table}",
            f"ALTER TABLE {table} RENAME TO {other}",
            f"ALTER TABLE {table} ADD COLUMN c DEFAULT 7",
            f"REINDEX {table}",
            f"CREATE VIRTUAL TABLE search USING {self.pick('fts4', 'fts5')}(words)",
        ]
        if self.format >= 2:
            choices += [*[f"ANALYZE {table}"] * 5, "CREATE TABLE temp.log (id INTEGER PRIMARY KEY, a, b)"]
        return self.pick(*choices)

    def dml(self) -> Any:
        table, other = self.random.sample(self.TABLES, 2)
        value = self.random.randrange(6)
        choices = [
            (f"INSERT INTO {table} (a) VALUES (?)", [value]),
            (f"INSERT OR {self.pick('IGNORE', 'REPLACE', 'ROLLBACK')} INTO {table} (id, a) VALUES (?, 1)", [value]),
            (f"INSERT INTO {table} (id) VALUES (NULL), (?)", [self.pick(50, LAST)]),
            FILL.format(self.pick(3, 30), f"{table} (a, b)", "i, -i"),
            # The order of these rows shows the query plan.
            f"INSERT INTO log (a, b) SELECT x.a, y.a FROM {table} x, {other} y LIMIT 4",
            f"SELECT x.id, y.id FROM {table} x, {other} y WHERE x.a > 0 LIMIT 4",
            (f"UPDATE {table} SET b = a WHERE a > ?", [value]),
            (f"DELETE FROM {table} WHERE id = ?", [value]),
            f"SELECT * FROM {self.pick(table, 'recent')} LIMIT 2",
            "SELECT last_insert_rowid(), changes()",
            ("INSERT INTO search VALUES (?)", [f"word{value}"]),
            "SELECT rowid FROM search WHERE search MATCH 'word1'",
        ]
        if self.format >= 2:
            choices.append((f"INSERT INTO {table} (a) VALUES (?)", []))
        return self.pick(*choices)

    def command(self) -> bytes:
        kind = self.random.random()
        if kind < 0.15:
            sql = f"INSERT INTO {self.pick(*self.TABLES)} (a) VALUES (?)"
            rows = [[self.random.randrange(50)] for _ in range(3)]
            return shared(sql, rows, by_old_client=self.format >= 2 and self.pick(True, False))
        if kind < 0.4:
            return command(*(self.pick(self.ddl, self.dml)() for _ in range(self.pick(2, 3))))
        return command(self.ddl() if kind < 0.6 else self.dml())

    def log(self, old: int, new: int) -> list[tuple[int, bytes]]:
        """Returns commands in format 1 and then in format 2, each with its format."""
        first = command("CREATE TABLE log (id INTEGER PRIMARY KEY, a, b)", *map(self.table, self.TABLES))
        log = [(1, first), *((1, self.command()) for _ in range(old))]
        self.format = 2
        return log + [(2, self.command()) for _ in range(new)]


async def replay(db: Alone, log: list[tuple[int, bytes]], dice: random.Random, chance: float) -> list[Any]:
    """Applies a log in random batches. After each, with that chance, the store restarts or restores a snapshot."""
    outcomes: list[Any] = []
    while len(outcomes) < len(log):
        db.format = log[len(outcomes)][0]
        batch = [data for format, data in log[len(outcomes) :][: dice.choice((1, 1, 2, 8))] if format == db.format]
        outcomes += [one if isinstance(one, bytes) else repr(one) for one in await db.replay(*batch)]
        if dice.random() >= chance:
            continue
        if dice.random() < 0.8:
            await db.restart()
        else:
            await db.methods.restore_chunks(await copied(db))
    return outcomes


@pytest.mark.parametrize("seed", range(6))
async def test_stores_that_restart_at_different_points_agree(tmp_path: Path, seed: int) -> None:
    log = Generator(seed).log(old=30, new=150)
    async with opened(tmp_path / "steady.db") as db:
        expected, entries = [], []
        for db.format, data in log:
            (outcome,) = await db.propose(data)
            if len(db.log) > len(entries):
                entries.append((db.format, db.log[-1]))
                expected.append(outcome if isinstance(outcome, bytes) else repr(outcome))
        log, rows = entries, db.rows()
    assert sum(format == 2 for format, _ in log) > 15, "too few commands succeed"
    for name, chance in (("batched", 0.0), ("restarted", 0.4)):
        async with opened(tmp_path / f"{name}.db") as db:
            outcomes = await replay(db, log, random.Random(f"{name} {seed}"), chance)
            for (_, data), outcome, wanted in zip(log, outcomes, expected, strict=True):
                assert outcome == wanted, (name, SqliteStore.decode(data))
            assert db.rows() == rows, name


PRICES = command("CREATE TABLE price_changes (item, price)"), command("CREATE INDEX by_item ON price_changes (item)")
INSERT = "INSERT INTO price_changes VALUES (?, 1)"
STATISTICS = command(
    "CREATE TABLE users (id INTEGER PRIMARY KEY, code)",
    "CREATE INDEX by_code ON users (code)",
    "CREATE TABLE offers (id INTEGER PRIMARY KEY)",
    FILL.format(3, "users", "i, i"),
    FILL.format(50, "offers", "i"),
    "ANALYZE offers",
)
JOIN = command("SELECT users.id, offers.id FROM offers, users LIMIT 3")
#: Commands that leave something in the connection, and a command that would notice it.
TRACES = {
    "an index": (PRICES, shared(INSERT, [["a"], ["b"]])),
    "an index and an older client": (PRICES, shared(INSERT, [["a"], ["b"]], by_old_client=True)),
    "statistics of a dropped index": ((STATISTICS, command("ANALYZE users"), command("DROP INDEX by_code")), JOIN),
    "statistics that were rolled back": ((STATISTICS, command("ANALYZE users", "SELECT missing")), JOIN),
    "a temporary table": ((command("CREATE TABLE temp.t (v)"),), command("SELECT * FROM t")),
    "a prepared statement": ((*PRICES, command((INSERT, ["a"]))), command("DROP TABLE price_changes", INSERT)),
    "a pending full-text index": (
        (*PRICES, command("CREATE VIRTUAL TABLE search USING fts5(v)"), command("INSERT INTO search VALUES ('a')")),
        command("CREATE INDEX by_price ON price_changes (price)"),
    ),
}


@pytest.mark.parametrize("trace", TRACES)
async def test_a_restart_does_not_change_the_next_outcome(tmp_path: Path, trace: str) -> None:
    before, last = TRACES[trace]
    async with opened(tmp_path / "steady.db") as steady, opened(tmp_path / "restarted.db") as restarted:
        outcomes = await restarted.apply(*before)
        await restarted.restart()
        assert await steady.apply(*before, last) == outcomes + await restarted.apply(last)


async def test_the_shortcut_for_single_writes_agrees_with_a_first_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    schema = command(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)",
        "CREATE TABLE child (id REFERENCES t ON DELETE CASCADE)",
        "CREATE TABLE keyed (k PRIMARY KEY) WITHOUT ROWID",
        "CREATE TRIGGER copy AFTER INSERT ON child BEGIN REPLACE INTO keyed VALUES (new.id); END",
    )
    # Each statement with the rowcount and lastrowid of its fifth run, which has the parameter 4.
    writes = {
        "INSERT INTO t VALUES (?, NULL)": (1, 4),
        "INSERT OR IGNORE INTO t VALUES (:id, 1)": (0, None),
        "INSERT INTO t VALUES (?, 0) ON CONFLICT (id) DO UPDATE SET v = id": (1, None),
        "INSERT INTO child VALUES (?), (0)": (2, 10),
        "REPLACE INTO keyed VALUES (?)": (1, None),
        "UPDATE t SET v = NULL WHERE id <= ?": (5, None),
        "DELETE FROM t WHERE id = ?": (1, None),
        "REPLACE INTO t (id) VALUES (? - 4)": (1, 0),
    }
    taken, run_single_write = set(), Statements.run_single_write

    def spy(self: Statements, statements: list[list[Any]]) -> bytes | None:
        if (result := run_single_write(self, statements)) is not None:
            taken.add(statements[1][0])
        return result

    monkeypatch.setattr(Statements, "run_single_write", spy)
    for module in ("leader", "writer"):
        monkeypatch.setattr(f"raftify_ffi._sql.legacy.{module}.LOOP_TIME_LIMIT_S", 3600)
    async with opened(tmp_path / "leader.db") as db:
        results = await db.propose(schema)
        for sql, expected in writes.items():
            for number in range(5):
                results += await db.propose(with_single_caller_flag(write_statement(sql, [number]), 1))
            _, rows = read_answers(results[-1])
            assert (rows.rowcount, rows.lastrowid) == expected, sql
        assert taken == {sql for sql in writes if "DO UPDATE" not in sql}
        (last,) = await db.propose(
            with_single_caller_flag(write_statement("INSERT INTO t VALUES (?, NULL)", [LAST]), 1)
        )
        assert isinstance(last, Refused) and "last row id" in str(last)
        for is_cold in (False, True):
            async with opened(tmp_path / f"{is_cold}.db") as follower:
                for entry, result in zip(db.log, results, strict=True):
                    assert await follower.replay(entry) == [result]
                    if is_cold:
                        follower.store._node.opened.writer.statements.forget()
                assert follower.rows() == db.rows()


async def test_what_format_1_left_in_the_connection_is_gone_in_format_2(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db") as db:
        db.format = 1
        assert await db.run("CREATE TABLE temp.t (v)", "SELECT count(*) FROM t") == [[], [(0,)]]
        db.format = 2
        missing, refused = await db.run("SELECT count(*) FROM t", "CREATE TABLE temp.t (v)")
        assert "no such table" in str(missing) and "temporary" in str(refused)


async def test_shared_writes_of_older_clients_replay_as_they_were_acknowledged(tmp_path: Path) -> None:
    old = shared(INSERT, [["a"], ["b"]], by_old_client=True)
    async with opened(tmp_path / "data.db") as db:
        db.format = 1
        await db.apply(*PRICES, old)
        assert await db.ask("SELECT count(*) FROM price_changes") == [(2,)]
        # Once older nodes had reread the schema they refused it, and the client sent each write again.
        _, refused = await db.apply(command("CREATE TABLE IF NOT EXISTS price_changes (item, price)"), old)
        assert "sqlite_source_id" in refused
        await db.apply(shared(INSERT, [["c"], ["d"]]))
        assert await db.ask("SELECT item FROM price_changes ORDER BY item") == [("a",), ("b",), ("c",), ("d",)]


async def test_restarted_followers_keep_concurrent_writes_to_an_indexed_table(
    raft_cluster: RaftClusters, tmp_path: Path
) -> None:
    cluster = await raft_cluster(lambda node_id: SqliteStore(tmp_path / f"{node_id}.db"))
    leader = cluster.leader
    db = SqliteStore.on(leader.raft)
    await db.execute("CREATE TABLE price_changes (item, price)")
    await db.execute("CREATE INDEX by_item ON price_changes (item)")
    await cluster.settle()
    for node in cluster.nodes:
        if node is not leader:
            await node.restart()
    await asyncio.gather(*(db.execute(INSERT, [number], timeout=TIMEOUT) for number in range(20)))
    for node in cluster.nodes:
        assert await SqliteStore.on(node.raft).query("SELECT count(*) FROM price_changes", timeout=TIMEOUT) == [(20,)]
