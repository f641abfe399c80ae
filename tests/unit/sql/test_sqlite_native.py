"""The bundled SQLite gives the results and errors of Python's `sqlite3`."""

import random
import sqlite3
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import Refused
from raftify_ffi._sql.commands import join_commands, write_statement
from raftify_ffi._sql.dumps import TableRows, dump_steps, literal
from raftify_ffi._sql.flags import BATCH_FLAG, OLD_BATCH_FLAG
from raftify_ffi._sql.format import read_answers
from raftify_ffi._sql.legacy.regexp import regexp
from support.sql.native import SCHEMA, SEEDS
from support.sql.native import db as db
from support.sql.native_sql import NativeSql, command

BINDINGS = "Incorrect number of bindings supplied. The current statement uses"
INVALID_TEXT = "Could not decode to UTF-8 column 'v' with text '"


@pytest.mark.parametrize(
    ("sql", "parameters", "kind", "message"),
    [
        ("SELECT ?", [], "Programming", f"{BINDINGS} 1, and there are 0 supplied."),
        ("", [1], "Programming", f"{BINDINGS} 0, and there are 1 supplied."),
        ("SELECT :a, @b", {"a": 1}, "Programming", "You did not supply a value for binding parameter :b."),
        ("SELECT ?", {}, "Programming", "Binding 1 has no name, but you supplied a dictionary (which has only names)."),
        ("SELECT 1; SELECT 2", [], "Programming", "You can only execute one statement at a time."),
        ("SELECT 1\0", [], "Programming", "the query contains a null character"),
        ("SELECT ?", [1 << 63], "Programming", "Python int too large to convert to SQLite INTEGER"),
        ("SELECT ?", [True], "Programming", "parameters are numbers, text, bytes and nothing, in a list or a map"),
        ("SELECT CAST(x'61ff' AS TEXT) v", [], "Operational", f"{INVALID_TEXT}a\ufffd'"),
        ("SELECT format('%.999c', 'a') || x'ff' v", [], "Operational", f"{INVALID_TEXT}{'a' * 150}"),
        ("SELECT zeroblob(1 << 30)", [], "Data", "string or blob too big"),
    ],
)
def test_bad_input_gives_the_error_of_sqlite3(
    db: NativeSql, sql: str, parameters: Any, kind: str, message: str
) -> None:
    for run in (partial(db.query, sql, parameters), partial(db.writer.write, msgpack.encode([[sql, parameters]]))):
        with pytest.raises(Refused) as raised:
            run()
        assert (raised.value.code, str(raised.value)) == (f"sqlite3.{kind}Error", message)


@pytest.mark.parametrize("seed", SEEDS)
def test_arbitrary_bytes_are_answered_or_refused(db: NativeSql, seed: int) -> None:
    choices = random.Random(seed)
    valid = command(("SELECT ?, ?", [1.5, "é"], [b"x", None]), ("SELECT :a", {"a": 1 << 40}), "DELETE FROM t LIMIT 1")
    for _ in range(1000):
        data = bytearray(valid)
        for _ in range(choices.randint(1, 3)):
            at = choices.randrange(len(data))
            data[at : at + choices.randint(0, 2)] = choices.randbytes(choices.randint(0, 2))
        with suppress(Refused):
            db.writer.write(bytes(data))
    assert db.write("SELECT 1") == [[(1,)]]


def test_parameters_bind_by_position_and_in_any_number(db: NativeSql) -> None:
    assert db.query("SELECT :a, $b, :a, ?1", [1, 2]) == [(1, 2, 1, 1)]
    assert db.query(f"SELECT 7 IN ({','.join('?' * 40_000)})", list(range(40_000))) == [(1,)]
    db.write("CREATE TABLE t (v)")
    (rows,) = db.write(("INSERT INTO t VALUES (?) RETURNING v", [1], [2]))
    assert (rows, rows.rowcount, rows.lastrowid) == ([(1,), (2,)], 2, None)


def test_older_clients_and_batches_of_callers_get_their_answers(db: NativeSql) -> None:
    db.write("CREATE TABLE t (id INTEGER PRIMARY KEY, v)")
    insert = write_statement("INSERT INTO t (v) VALUES (1)", ())
    upsert = write_statement("INSERT INTO t VALUES (1, 1) ON CONFLICT DO UPDATE SET v = 2", ())
    old = join_commands([(insert, 1)], msgpack.encode([OLD_BATCH_FLAG, []]))
    shared = join_commands([(insert, 1), (upsert, 1)], msgpack.encode([BATCH_FLAG, []]))
    assert msgpack.decode(db.apply(db.writer.write(insert))) == [[[], [], 1]]
    assert msgpack.decode(db.apply(db.writer.write(old))) == [[[], [], 0], [[], [], 1]]
    assert [rows.lastrowid for rows in read_answers(db.apply(db.writer.write(shared)), 1)] == [3, None]

    db.writer.write(command("CREATE VIEW seen AS SELECT last_insert_rowid()"))
    with pytest.raises(Refused, match="sqlite_source_id") as raised:
        db.writer.write(shared)
    assert raised.value.data["statement"] == 0
    db.writer.start_round()  # the view was never logged
    db.apply(db.writer.write(shared))


def test_a_transaction_sees_only_its_own_counters(db: NativeSql) -> None:
    db.write("CREATE TABLE t (v)", "INSERT INTO t VALUES (1), (2)")
    db.writer.begin(last_row_id=7)
    counters = "SELECT changes(), total_changes(), last_insert_rowid()"
    assert db.run(counters, "UPDATE t SET v = 0")[0] == [(0, 0, 7)]
    assert db.run(counters) == [[(2, 2, 7)]]
    db.writer.rollback()
    assert db.writer.counters() == (2, 2, 7)
    db.writer.begin(total_changes=40)
    assert db.run(counters) == [[(0, 40, 0)]] and db.writer.counters() == (None, 40, 0)


@pytest.mark.parametrize(
    "sql",
    [
        "ATTACH ':memory:' AS other",
        "VACUUM INTO 'copy.db'",
        "CREATE TEMP TABLE x (v)",
        "CREATE TABLE temp.x (v)",
        "CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN SELECT 1; END",
        "PRAGMA temp.user_version = 1",
        "PRAGMA journal_mode = OFF",
        "PRAGMA page_size = 1024",
        "PRAGMA schema_version = 1",
        "PRAGMA query_only = OFF",
        "PRAGMA hard_heap_limit = 1",
        "EXPLAIN PRAGMA ignore_check_constraints = ON",
        "UPDATE sqlite_dbpage SET data = zeroblob(4096)",
        "SELECT count(*) FROM sqlite_dbpage",
        "CREATE VIRTUAL TABLE x USING sqlite_dbpage",
        "SELECT fts3_tokenizer('simple')",
        "SELECT load_extension('missing')",
        "ROLLBACK",
    ],
)
def test_sql_that_could_harm_the_node_or_other_callers_is_refused(
    db: NativeSql, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sql: str
) -> None:
    monkeypatch.chdir(tmp_path)
    db.write("CREATE TABLE t (v)")
    for run in (db.write, db.query):
        with pytest.raises(Refused) as raised:
            run(sql)
        assert raised.value.code in ("sqlite3.NotSupportedError", "raftify.sql_changes")


@pytest.mark.parametrize("sql", ["BEGIN", "COMMIT", "END TRANSACTION t", "ROLLBACK TRANSACTION t"])
def test_an_interactive_transaction_rejects_transaction_control(db: NativeSql, sql: str) -> None:
    db.writer.begin()
    with pytest.raises(Refused, match="use begin"):
        db.run(sql)
    assert db.writer.in_transaction


def test_a_script_cannot_end_its_transaction_or_unlock_the_schema(db: NativeSql) -> None:
    with pytest.raises(Refused, match="sqlite_master may not be modified"):
        db.write("BEGIN", "CREATE TABLE t (v)", "COMMIT", "PRAGMA writable_schema = ON", "DELETE FROM sqlite_master")
    assert db.write("SELECT * FROM sqlite_master") == [[]]
    with pytest.raises(Refused) as raised:
        db.query("CREATE TABLE t (v)")
    assert raised.value.code == "raftify.sql_changes"


def test_a_dump_recreates_virtual_tables_and_sequences(db: NativeSql) -> None:
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(";".join([*SCHEMA, "INSERT INTO b (id) VALUES (9); INSERT INTO words VALUES ('it''s')"]))
        script = ["CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);", "INSERT INTO _raftify VALUES(0,1,1,1);"]
        for step in dump_steps(lambda sql: plain.execute(sql).fetchall()):
            if isinstance(step, TableRows):
                rows = plain.execute(f"SELECT * FROM {step.name}")
                script += [f"INSERT INTO {step.name} VALUES({','.join(map(literal, row))});" for row in rows]
            else:
                script.append(step)
    db.write(*script, foreign_keys=False)
    assert db.query("SELECT * FROM words('it')") == [("it's",)]
    assert db.write("INSERT INTO b DEFAULT VALUES")[0].lastrowid == 10

    raw = (
        "INSERT INTO sqlite_master(type,name,tbl_name,rootpage,sql)VALUES('table','x','x',0,'CREATE VIRTUAL TABLE {}')"
    )
    for definition, reason in [("x USING sqlite_dbpage", "not supported"), ("y USING fts5(v)", "malformed")]:
        with pytest.raises(Refused, match=reason):
            db.write(raw.format(definition))
    assert db.write("PRAGMA integrity_check") == [[("ok",)]]


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
def test_update_and_delete_accept_a_limit(db: NativeSql, options: str) -> None:
    db.write(f'CREATE TABLE "a""b" (x, rowid, v, PRIMARY KEY (x, rowid)) {options}', 'CREATE INDEX i ON "a""b" (v)')
    db.write(('INSERT INTO "a""b" VALUES (?, 0, 0)', *([x] for x in range(6))))
    update = 'UPDATE OR ABORT main."a""b" AS t SET v = ? IS NOT DISTINCT FROM 1 WHERE t.x > ? ORDER BY x DESC LIMIT ?;'
    assert db.write((update, [1, 2, 2]))[0].rowcount == 2
    delete = 'WITH c AS (SELECT 0 LIMIT 1) DELETE FROM "a""b" INDEXED BY i WHERE v IN c -- why\n RETURNING x '
    assert sorted(db.write(f"{delete} ORDER BY x LIMIT 2 OFFSET 1")[0]) == [(1,), (2,)]
    assert db.query('SELECT x, v FROM "a""b" ORDER BY x') == [(0, 0), (3, 0), (4, 1), (5, 1)]
    assert db.write('DELETE FROM "a""b" LIMIT 3')[0].rowcount == 3
    with pytest.raises(Refused, match="syntax error"):
        db.write('DELETE FROM "a""b" LIMIT 1; SELECT 1')


LIMIT_SCHEMA = """
    CREATE TABLE t (id INTEGER, a, b, PRIMARY KEY (id)) {}; CREATE TABLE s (id, a);
    INSERT INTO t VALUES (1, 0, 0), (2, 0, 0), (3, 0, 0); INSERT INTO s VALUES (1, 'z'), (2, 'y'), (3, 'x'), (3, 'x')
"""


def parses_limit(plain: sqlite3.Connection) -> bool:
    """Some builds report the option `ENABLE_UPDATE_DELETE_LIMIT`, although their parser lacks it."""
    try:
        plain.execute("DELETE FROM t LIMIT 0")
    except sqlite3.OperationalError:
        return False
    return True


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
@pytest.mark.parametrize(
    ("sql", "parameters", "expected"),
    [
        ("DELETE FROM t WHERE id > ? RETURNING id, ?, '?' ORDER BY id LIMIT ?", [1, "r", 1], [(2, "r", "?")]),
        ("DELETE FROM t RETURNING ?3, ?, ?1 ORDER BY id LIMIT?OFFSET ?2", [7, 0, 8, 9, 1], [(8, 9, 7)]),
        ("UPDATE t SET a = :a RETURNING a, @r, :a ORDER BY id LIMIT $n", {"a": 5, "r": 6, "n": 1}, [(5, 6, 5)]),
        (
            "UPDATE t SET a = s.a, b = ? FROM s WHERE s.id = t.id RETURNING *, ? ORDER BY s.a LIMIT ?",
            [5, 6, 2],
            [(2, "y", 5, 6), (3, "x", 5, 6)],
        ),
        (
            "WITH c(n) AS (SELECT ?) UPDATE OR FAIL main.t AS x SET (a, b) = (s.a, n IS DISTINCT FROM max(1, 2)) "
            "FROM s JOIN c ON s.id < n WHERE s.id = x.id -- why\n RETURNING * ORDER BY x.id DESC LIMIT 1",
            [3],
            [(2, "y", 1)],
        ),
        (
            "UPDATE t SET b = s.a, (a) = (SELECT count(*) FROM t AS u), id = (t.id) * (10) FROM s WHERE s.id = t.id "
            "RETURNING * ORDER BY t.id LIMIT 1 OFFSET 1",
            [],
            [(20, 3, "y")],
        ),
    ],
)
def test_a_limit_works_with_returning_and_update_from(
    db: NativeSql, sql: str, parameters: Any, expected: list[Any], options: str
) -> None:
    db.write(*LIMIT_SCHEMA.format(options).split(";"))
    (rows,) = db.write((sql, parameters))
    assert (sorted(rows), rows.rowcount) == (expected, len(expected))
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(LIMIT_SCHEMA.format(options))
        if parses_limit(plain):
            assert sorted(plain.execute(sql, parameters)) == expected
            assert plain.execute("SELECT * FROM t").fetchall() == db.query("SELECT * FROM t")


def test_update_from_with_a_limit_runs_its_join_once(db: NativeSql) -> None:
    db.write(*LIMIT_SCHEMA.format("").split(";"))
    sql = "UPDATE t SET a = a + 1 FROM (SELECT id FROM s ORDER BY random() LIMIT 1) AS s WHERE s.id = t.id LIMIT 1"
    assert db.write((sql, *[()] * 30))[0].rowcount == 30


@pytest.mark.parametrize(
    "sql",
    [
        "DELETE FROM v LIMIT 1",
        "UPDATE v SET a = 1 ORDER BY a LIMIT 1",
        "UPDATE t SET (a, rowid) = (SELECT 1, 2) FROM v LIMIT 1",
    ],
)
def test_an_unsupported_limit_is_explained(db: NativeSql, sql: str) -> None:
    db.write("CREATE TABLE t (a)", "CREATE VIEW v AS SELECT a FROM t")
    with pytest.raises(Refused, match=r"do not support LIMIT on a view.*subquery") as caught:
        db.write(sql)
    assert caught.value.code == "sqlite3.NotSupportedError"


def test_a_dump_cannot_hide_a_table_of_sqlite(db: NativeSql) -> None:
    with pytest.raises(Refused, match="reserved for internal use"):
        db.write(
            "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','SQLITE_dbpage','SQLITE_dbpage',0,"
            "'CREATE VIRTUAL TABLE SQLITE_dbpage USING fts5(a)')"
        )
    db.write("CREATE TABLE t (a)")


def test_writes_continue_after_a_conflict_in_an_rtree_has_rolled_back(db: NativeSql) -> None:
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100) "
    db.write("CREATE VIRTUAL TABLE r USING rtree (id, x, y)", "INSERT INTO r VALUES (90, 0, 0)")
    with pytest.raises(Refused, match="UNIQUE constraint failed"):
        db.write(f"{rows} INSERT OR ROLLBACK INTO r SELECT i, i, i FROM n")
    db.write("INSERT INTO r VALUES (1, 0, 0)")
    assert db.query("SELECT id FROM r ORDER BY id") == [(1,), (90,)]


def test_watches_learn_which_tables_are_written_and_read(db: NativeSql) -> None:
    db.write(
        *SCHEMA, "CREATE VIEW Both AS SELECT a.v FROM a JOIN b USING (id)", "INSERT INTO a VALUES (1, 1, 1), (2, 2, 2)"
    )
    assert db.tables is None
    db.write(("DELETE FROM A WHERE id = ?", [1]), foreign_keys=False)
    assert db.tables == ["a"]
    db.write(("DELETE FROM A WHERE id = ?", [2]))
    assert db.tables == ["a", "b"]
    db.reader.create_function("clock", 0, int)
    assert db.reader.tables_read("SELECT * FROM both WHERE v = ?") == {"a", "b"}
    for sql in (
        "SELECT * FROM words",
        "SELECT * FROM words_data",
        "SELECT date()",
        "SELECT clock()",
        "PRAGMA page_count",
    ):
        assert db.reader.tables_read(sql) is None


def test_a_read_transaction_keeps_its_snapshot(db: NativeSql) -> None:
    db.write("CREATE TABLE t (v)", "INSERT INTO t VALUES (1)")
    assert db.reader.begin() == db.index
    db.write("ALTER TABLE t ADD w", "INSERT INTO t VALUES (2, 2)")
    assert msgpack.decode(db.reader.query("SELECT * FROM t", [], None, 1)) == [["v"], [[1]], 1]
    db.reader.rollback()
    assert len(db.query("PRAGMA table_info(t)")) == len(db.query("SELECT * FROM t")) == 2


@pytest.mark.parametrize("seed", SEEDS)
def test_regexp_matches_as_in_statement_based_replication(db: NativeSql, seed: int) -> None:
    choices = random.Random(seed)
    tokens = [*"aabAé1_ \n.^$|*+?()[]-{},\\'", "(a|b)", "(?:", "(?P<n>", "[^", "a-c", "{2}", "{1,2}", "{,2}", "{2,1}"]
    tokens += [f"\\{name}" for name in (*"dDwWsSbBAZn.1x", "x41", "u00c9")]
    for _ in range(1500):
        pattern = choices.choice(["", "", "(?i)", "(?m)", "(?is)"]) + "".join(
            choices.choices(tokens, k=choices.randint(0, 5))
        )
        texts = ["".join(choices.choices("aabAÉé1_ \n.-]{", k=choices.randint(0, 5))) for _ in range(8)]
        values = [*texts, None, 11, 1e16, 1e-5, 1.0]
        try:
            expected: object = [tuple(regexp(pattern, value) for value in values)]
        except ValueError as error:
            expected = str(error)
        try:
            found: object = db.query("SELECT " + ",".join(f"?{n + 2} REGEXP ?1" for n in range(13)), [pattern, *values])
        except Refused as error:
            found = str(error)
        assert found == expected, (pattern, values)


@pytest.mark.parametrize(
    ("pattern", "reason"), [("((){9999}){9999}", "too large"), ("(" * 99, "too deeply"), ("(a?){3000}b", "steps")]
)
def test_an_expensive_pattern_is_refused(db: NativeSql, pattern: str, reason: str) -> None:
    with pytest.raises(Refused, match=reason):
        db.query("SELECT ? REGEXP ?", ["a" * 1000, pattern])
