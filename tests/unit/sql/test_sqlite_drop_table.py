"""With foreign keys on, `DROP TABLE` never changes the rows of a table that remains."""

import random
import sqlite3
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi import Refused
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.sql.native_sql import native_sql
from support.sql.store_driver import Alone, opened

ACTIONS = ("CASCADE", "SET NULL", "SET DEFAULT")
ORDERS = "SELECT * FROM orders"


@pytest.fixture(params=["pages", "statements"])
async def db(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Alone]:
    if request.param == "statements":
        request.getfixturevalue("sql_statements")
    async with opened(tmp_path / "data.db") as alone:
        yield alone


def shop(action: str = "CASCADE") -> list[str]:
    return [
        "CREATE TABLE Users (name TEXT PRIMARY KEY)",
        f"CREATE TABLE orders (id INTEGER PRIMARY KEY, name REFERENCES USERS ON DELETE {action})",
        "INSERT INTO users VALUES ('ann')",
        "INSERT INTO orders VALUES (1, 'ann')",
    ]


def rebuild(drop: str = "DROP TABLE users") -> list[str]:
    return [
        "CREATE TABLE new_users (name TEXT PRIMARY KEY CHECK (name != ''))",
        "INSERT INTO new_users SELECT * FROM users",
        drop,
        "ALTER TABLE new_users RENAME TO users",
    ]


@pytest.mark.parametrize("action", ACTIONS)
async def test_a_rebuild_is_rejected_until_it_turns_foreign_keys_off(db: Alone, action: str) -> None:
    await db.run(shop(action))
    for drop in ("DROP TABLE users", "/**/ drop table if exists main.[USERS];", "DROP TABLE 'users' -- old"):
        (outcome,) = await db.run(rebuild(drop))
        assert isinstance(outcome, Refused) and outcome.code == "sqlite3.IntegrityError"
        assert '"orders"' in str(outcome) and "PRAGMA foreign_keys = OFF" in str(outcome)

    (outcome,) = await db.run(["PRAGMA foreign_keys = OFF", *rebuild()])
    assert not isinstance(outcome, Refused) and await db.ask(ORDERS) == [(1, "ann")]


async def test_deleting_the_rows_first_runs_the_actions(db: Alone) -> None:
    await db.run(shop())
    (outcome,) = await db.run(["DELETE FROM users", "DROP TABLE users"])
    assert not isinstance(outcome, Refused) and await db.ask(ORDERS) == []


async def test_the_copy_of_a_table_that_refers_to_itself_is_protected(db: Alone) -> None:
    columns = "(id INTEGER PRIMARY KEY, parent REFERENCES tree ON DELETE CASCADE)"
    await db.run([f"CREATE TABLE tree {columns}", "INSERT INTO tree VALUES (1, NULL), (2, 1)"])
    (outcome,) = await db.run(
        [f"CREATE TABLE copy {columns}", "INSERT INTO copy SELECT * FROM tree", "DROP TABLE tree"]
    )
    assert isinstance(outcome, Refused) and '"copy"' in str(outcome)

    (outcome,) = await db.run("DROP TABLE tree")
    assert not isinstance(outcome, Refused)


async def test_a_transaction_continues_after_the_rejection(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db = SqliteStore.on(raft)
        await db.transaction(shop())
        async with db.begin() as tx:
            assert await tx.execute("EXPLAIN DROP TABLE users")
            with pytest.raises(Refused, match=r"would delete rows.*begin\(foreign_keys=False\)"):
                await tx.execute("DROP TABLE users")
            await tx.execute("INSERT INTO orders VALUES (2, 'ann')")

        async with db.begin(foreign_keys=False) as tx:
            await tx.execute("DROP TABLE users")
        assert await db.query(ORDERS) == [(1, "ann"), (2, "ann")]


def test_a_script_may_drop_the_referring_table_next_unless_the_change_can_spread(tmp_path: Path) -> None:
    both = "DROP TABLE users", 'DROP TABLE IF EXISTS main."Orders"'
    with native_sql(tmp_path) as db:
        db.write(*shop(), "CREATE TABLE log (id)")
        with pytest.raises(Refused, match='rows of "orders"'):
            db.write("DROP TABLE users", "INSERT INTO log SELECT id FROM orders", "DROP TABLE orders")
        with pytest.raises(Refused, match='rows of "orders"'):
            db.write("CREATE TRIGGER gone AFTER DELETE ON orders BEGIN DELETE FROM log; END", *both)

        db.write(*both)
        assert db.query("SELECT name FROM sqlite_master") == [("log",)]


def random_tables(choices: random.Random, names: str) -> list[str]:
    """Returns statements that create and fill tables with a composite foreign key each."""
    creates, inserts, updates = [], [], []
    for name in names:
        key = f"FOREIGN KEY (x, y) REFERENCES {choices.choice(names)} ON DELETE {choices.choice(ACTIONS)}"
        creates.append(f"CREATE TABLE {name} (i, j, x, y, PRIMARY KEY (i, j), {key})")
        inserts.append(f"INSERT INTO {name} (i, j) VALUES (1, 1)")
        updates.append(f"UPDATE {name} SET x = 1, y = {choices.choice(['1', '1', 'NULL'])}")
    return creates + inserts + updates


def test_an_accepted_drop_leaves_what_it_leaves_without_foreign_keys(tmp_path: Path) -> None:
    names, outcomes = "abcd", set()
    with native_sql(tmp_path) as db:
        for seed in range(60):
            choices = random.Random(seed)
            setup, dropped = random_tables(choices, names), choices.sample(names, choices.randint(1, 3))
            drops = [f"DROP TABLE {name}" for name in dropped]
            reads = [f"SELECT * FROM {name}" for name in names if name not in dropped]
            db.write(*(f"DROP TABLE IF EXISTS {name}" for name in names), *setup, foreign_keys=False)
            before = [db.query(sql) for sql in reads]
            with closing(sqlite3.connect(":memory:")) as plain:
                plain.executescript(";".join(["PRAGMA foreign_keys = ON", *setup, *drops]))
                is_harmless = [plain.execute(sql).fetchall() for sql in reads] == before

            outcomes.add(is_harmless)
            if is_harmless:
                db.write(*drops)
            else:
                with pytest.raises(Refused, match="which has a foreign key"):
                    db.write(*drops)
            assert [db.query(sql) for sql in reads] == before, seed
    assert outcomes == {True, False}
