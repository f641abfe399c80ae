"""The bundled SQLite gives the results and errors of Python's `sqlite3`."""

import random
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import Refused
from raftify_ffi._sql.node.pages.library import NeedsThread
from support.sql.native import SCHEMA, SEEDS
from support.sql.native import db as db
from support.sql.native_sql import NativeSql, command
from support.sql.plain_sqlite import PlainSqlite, bundled_version_environment

VALUES = (None, 0, 1, 2, 3, -129, 1 << 40, -(1 << 63), 1.5, -0.0, "", "a", "é\0z", "x" * 300, b"", b"\xff\0")


@pytest.fixture(scope="module")
def plain() -> Iterator[PlainSqlite]:
    """SQLite of the bundled version. Versions differ in when they report a deferred foreign key."""
    with closing(PlainSqlite(bundled_version_environment())) as opened:
        yield opened


def generated(choices: random.Random) -> tuple[str, Any]:
    pick, table = choices.choice, choices.choice("abc")
    conflict = pick(["", "", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ROLLBACK"])
    returning = pick(["", "", " RETURNING id, v AS é"])
    body = pick(["INSERT INTO log VALUES (changes(), last_insert_rowid())", "SELECT RAISE(FAIL, 'no') WHERE new.v = 2"])
    sql = pick(
        [
            *[f"INSERT {conflict} INTO {table} VALUES (:id, :v, :w){returning}"] * 4,
            f"INSERT INTO {table} VALUES (:id, :v, :w) ON CONFLICT DO UPDATE SET v = :v{returning}",
            f"WITH one(x) AS (SELECT :id) UPDATE {conflict} {table} SET v = :v WHERE id IN one",
            f"/* a comment */ delete FROM {table} WHERE id = :id OR v = :v{returning}; -- another",
            "INSERT INTO words VALUES ('word ' || :id)",
            "INSERT INTO log VALUES (changes(), last_insert_rowid())",
            "SELECT changes(), last_insert_rowid()",
            f"SELECT *, typeof(:v) FROM {table} ORDER BY id",
            "SELECT rowid FROM words WHERE words MATCH 'word'",
            "SELECT missing FROM a",
            f"CREATE TRIGGER t{table} AFTER {pick(['INSERT', 'UPDATE'])} ON {table} BEGIN {body}; END",
            f"DROP TRIGGER t{table}",
            pick(["SAVEPOINT s", "ROLLBACK TO s", "RELEASE s"]),
            pick(["PRAGMA defer_foreign_keys = ON", "PRAGMA recursive_triggers = ON", "PRAGMA recursive_triggers", ""]),
        ]
    )
    named = {"id": pick([1, 2, 3, 4, 5, "x"]), "v": pick(VALUES), "w": pick([None, None, 1, 2])}
    if choices.random() < 0.5:
        return sql, named
    return re.sub(r":\w+", "?", sql), [named[name] for name in re.findall(r":(\w+)", sql)]


def outcome(run: Callable[[], Any]) -> Any:
    """Returns the result in a form that tells 1 from 1.0, or the error."""
    try:
        return repr(run())
    except Refused as error:
        return error.code, str(error), error.data["sqlite_errorname"]
    except sqlite3.Error as error:
        return f"sqlite3.{type(error).__name__}", str(error), getattr(error, "sqlite_errorname", False)


def expected_answers(plain: PlainSqlite, statements: list[tuple[str, Any]]) -> list[Any]:
    answers = []
    for sql, parameters in statements:
        cursor = plain.execute(sql, parameters)
        rows, columns = cursor.fetchall(), tuple(name for name, *_ in cursor.description or ())
        ((count, row_id),) = plain.execute("SELECT changes(), last_insert_rowid()")
        count = count if sql.startswith(("INSERT", "WITH", "/*")) else 0
        has_row_id = count and sql.startswith("INSERT") and "INTO c" not in sql and (row_id or "UPDATE" not in sql)
        answers.append((rows, columns, count, row_id if has_row_id else None))
    return answers


def answers_of(run: Callable[..., Any], statements: list[tuple[str, Any]]) -> list[Any]:
    return [(list(rows), rows.columns, rows.rowcount, rows.lastrowid) for rows in run(*statements)]


@pytest.mark.parametrize("seed", SEEDS)
def test_each_transaction_behaves_as_on_a_new_sqlite3_connection(
    db: NativeSql, plain: PlainSqlite, tmp_path: Path, seed: int
) -> None:
    choices = random.Random(seed)

    def write(*statements: Any, foreign_keys: bool) -> Any:
        with suppress(NeedsThread):
            return db.write(*statements, foreign_keys=foreign_keys, quick=True)
        return db.write(*statements, foreign_keys=foreign_keys)

    def committed(statements: list[tuple[str, Any]]) -> Any:
        answers = expected_answers(plain, statements)
        plain.execute("COMMIT")
        return answers

    for number in range(250):
        foreign_keys = choices.random() < 0.9
        statements = [generated(choices) for _ in range(choices.choice([1, 1, 2, 5]))]
        statements = statements if number else [(sql, ()) for sql in SCHEMA]
        plain.connect(tmp_path / "plain.db")
        plain.execute(f"PRAGMA foreign_keys = {foreign_keys}")
        plain.execute("BEGIN")
        if number and choices.random() < 0.05:  # a write that never reaches the log
            with suppress(Refused):
                db.writer.write(command(*statements))
        elif not number or choices.random() < 0.6:
            found = outcome(partial(answers_of, partial(write, foreign_keys=foreign_keys), statements))
            assert found == outcome(partial(committed, statements)), statements
        else:
            db.writer.start_round()
            db.writer.begin(foreign_keys)
            for one in statements:
                found = outcome(partial(answers_of, db.run, [one]))
                assert found == outcome(partial(expected_answers, plain, [one])), (statements, one)
                assert db.writer.in_transaction == plain.in_transaction
                if not plain.in_transaction:
                    break
            else:
                assert outcome(db.commit) == outcome(plain.commit), statements
                assert db.writer.in_transaction == plain.in_transaction
            db.writer.rollback()
        plain.rollback()
        query = f"SELECT * FROM {choices.choice(['a', 'b', 'c', 'log', 'words'])}"
        assert repr(list(db.query(query))) == repr(plain.execute(query).fetchall())
        if number % 50 == 49:
            assert db.query("PRAGMA integrity_check") == [("ok",)]
