"""`raftify_cli serve --sql`, the SQL shell, dumps and imports."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from cluster import free_addrs, one_node
from skips import need
from sql_nodes import CLI, drop_all, node, serve
from terminals import in_terminal

from raftify_ffi import dbapi, kit
from raftify_ffi.cli import _app, _sql_dumps
from raftify_ffi.cli._exit import ExitCode

pytestmark = pytest.mark.xdist_group("sql_shell")

SCHEMA = """
CREATE TABLE albums (id INTEGER PRIMARY KEY AUTOINCREMENT, artist REFERENCES artists, title, size AS (length(title)));
CREATE TABLE artists (name TEXT PRIMARY KEY, "odd ""name" BLOB) WITHOUT ROWID;
CREATE TABLE log (text);
CREATE VIRTUAL TABLE search USING fts5(title);
CREATE INDEX by_artist ON albums (artist);
CREATE VIEW titles AS SELECT title FROM albums;
CREATE TRIGGER added AFTER INSERT ON albums BEGIN
    INSERT INTO log VALUES (new.title);
    INSERT INTO search VALUES (new.title);
END;
INSERT INTO artists VALUES ('Zoë', x'00ff'), ('b', 0.1 + 0.2), ('c', NULL), ('d', -9e999);
INSERT INTO albums (artist, title) VALUES ('Zoë', 'it''s;' || char(10) || 'blue' || char(13)), ('b', 'red'), ('c', 'x');
DELETE FROM albums WHERE id = 3;
ANALYZE;
-- Only some builds of SQLite create this table themselves. Its samples are not imported.
PRAGMA writable_schema = ON;
CREATE TABLE IF NOT EXISTS sqlite_stat4(tbl,idx,neq,nlt,ndlt,sample);
INSERT INTO sqlite_stat4 VALUES ('albums', 'by_artist', '1 1', '1 1', '1 1', x'030f016202');
"""
CHECKS = [
    *(f"SELECT * FROM {name}" for name in ("albums", "artists", "log", "titles", "search('blue')")),
    "SELECT * FROM sqlite_sequence WHERE name = 'albums'",
    "SELECT * FROM sqlite_stat1 ORDER BY 1, 2",
    "SELECT type, name FROM sqlite_master WHERE name NOT IN ('_raftify', 'sqlite_stat4') ORDER BY name",
]
Sql = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def node_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="module")
def addr(node_directory: Path) -> Iterator[str]:
    with serve(node_directory) as addr:
        yield addr


@pytest.fixture
def sql(addr: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Sql:
    """Empties the database. Returns a function that runs the command, and returns its exit code and output."""
    drop_all(addr)

    def run(*arguments: str, stdin: bytes = b"", options: tuple[str, ...] = ()) -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = _app.execute(["sql", "--timeout=60", *options, addr, *arguments])
        return code, "".join(capsys.readouterr())

    return run


@pytest.fixture
def old(tmp_path: Path) -> Path:
    with closing(sqlite3.connect(tmp_path / "old.db")) as db:
        db.executescript(SCHEMA)
    return tmp_path / "old.db"


def contents(db: sqlite3.Connection | dbapi.Connection) -> list[object]:
    with closing(db):
        return [db.execute(check).fetchall() for check in CHECKS]


@pytest.mark.parametrize(("arguments", "chunk_bytes"), [(["-"], 1 << 20), ([], 300)])
def test_a_dump_of_the_sqlite3_shell_loads_with_bom_and_crlf(
    sql: Sql, addr: str, old: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], chunk_bytes: int
) -> None:
    need("sqlite3")
    monkeypatch.setattr(_sql_dumps, "CHUNK_BYTES", chunk_bytes)
    dump = b"\xef\xbb\xbf" + subprocess.check_output(["sqlite3", old, ".dump"]).replace(b"\n", b"\r\n")
    code, output = sql(*arguments, stdin=dump)
    assert code == 0, output
    assert contents(dbapi.connect(f"raftify://{addr}")) == contents(sqlite3.connect(old))


def test_a_dump_of_a_recent_sqlite3_shell_loads(sql: Sql, addr: str) -> None:
    dump = rb"""PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE notes (body TEXT, day TEXT DEFAULT (date('now', 'localtime')));
INSERT INTO notes VALUES(unistr('one\u000atwo'), '2026-01-02');
CREATE INDEX by_day ON notes (date(day));
COMMIT;
"""
    code, output = sql(stdin=dump, options=("--import=-",))
    assert code == 0, output
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60, autocommit=True)) as db:
        db.execute("INSERT INTO notes (body) VALUES ('three')")
        assert db.execute("SELECT body, length(day) FROM notes").fetchall() == [("one\ntwo", 10), ("three", 10)]


@pytest.mark.parametrize("how", ["stdin", "shell", "import", "dump"])
@pytest.mark.parametrize("ending", [b"\r", b"\r\n"])
def test_a_script_has_the_same_effect_with_any_line_ending(sql: Sql, addr: str, ending: bytes, how: str) -> None:
    script = b"-- Ann's notes\nCREATE TABLE t (v); -- one\n/* two\nlines */\nINSERT INTO t VALUES ('a\nb');\n"
    if how == "dump":
        script = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n%bCOMMIT;\n" % script
    arguments, options = ["-"] * (how in ("stdin", "dump")), ("--import=-",) * (how == "import")
    code, output = sql(*arguments, stdin=script.replace(b"\n", ending), options=options)
    assert code == 0, output
    with closing(dbapi.connect(f"raftify://{addr}")) as db:
        assert db.execute("SELECT v FROM t").fetchall() == [("a\nb",)]


@pytest.mark.parametrize("value", ["a\rb", "a\r\nb"])
def test_a_carriage_return_in_a_string_is_kept(sql: Sql, addr: str, value: str) -> None:
    assert sql("-", stdin=f"CREATE TABLE t AS SELECT '{value}' AS v;\n".encode())[0] == 0
    with closing(dbapi.connect(f"raftify://{addr}")) as db:
        assert db.execute("SELECT v FROM t").fetchall() == [(value,)]


def test_a_comment_that_hides_a_statement_is_rejected(sql: Sql) -> None:
    script = "SELECT 1;\n-- the table\rCREATE TABLE t (v);\nSELECT 2;\n"
    stdin = script.encode()
    for code, output in (
        sql(script),
        sql("-", stdin=stdin),
        sql(stdin=stdin),
        sql(stdin=stdin, options=("--import=-",)),
    ):
        assert code != 0 and "line 2 of the SQL script has a carriage return" in " ".join(output.split())


def test_a_database_file_is_imported_and_dumped(
    sql: Sql, addr: str, old: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sql_dumps, "_PAGE_ROWS", 2)
    expected = contents(sqlite3.connect(old))
    code, output = sql(options=("--import", str(old)))
    assert code == 0, output
    assert contents(dbapi.connect(f"raftify://{addr}")) == expected
    assert "needs an empty one" in sql("-", stdin=old.read_bytes())[1]
    assert sql(".tables", "a%") == (0, "albums\nartists\n")
    assert sql(".schema log") == (0, "CREATE TABLE log (text);\n")

    code, dump = sql(".dump")
    with closing(sqlite3.connect(tmp_path / "new.db")) as new:
        new.executescript(dump)
    assert contents(sqlite3.connect(tmp_path / "new.db")) == expected
    drop_all(addr)
    (tmp_path / "my dump.sql").write_text(dump, encoding="utf-8")
    assert sql(".read", str(tmp_path / "my dump.sql"))[0] == 0
    assert contents(dbapi.connect(f"raftify://{addr}")) == expected


@pytest.mark.parametrize(
    ("ending", "message"),
    [
        (b"INSERT INTO t VALUES(5);\nCOMMIT;\n", "UNIQUE constraint failed: t.id (line 24); the import was undone"),
        (b"INSERT INTO t VALUES('\xeb');\nCOMMIT;\n", "line 24 of the SQL script is not valid UTF-8"),
        (b"", "the dump is truncated"),
    ],
)
def test_a_failed_import_names_the_line_and_leaves_no_tables(
    sql: Sql, monkeypatch: pytest.MonkeyPatch, ending: bytes, message: str
) -> None:
    monkeypatch.setattr(_sql_dumps, "CHUNK_BYTES", 200)
    dump = b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t (id INTEGER PRIMARY KEY);"
    dump += b"CREATE VIRTUAL TABLE s USING fts5(a); CREATE VIEW v AS SELECT 1; CREATE INDEX i ON t (id);\n"
    code, output = sql("-", stdin=dump + b"".join(b"INSERT INTO t VALUES(%d);\n" % n for n in range(20)) + ending)
    assert code != 0 and message in output
    assert sql(".tables") == (0, "")


@pytest.mark.parametrize("head", [b"id,name\n", b"\xef\xbb\xbfbegin,end\r\n", b'{"a": 1}\n'])
def test_an_import_rejects_other_text_without_reading_it_all(sql: Sql, head: bytes) -> None:
    code, output = sql(stdin=head + b"1,ann\n" * 100_000, options=("--import=-",))
    assert code == ExitCode.REJECTED and "neither SQL nor an SQLite database" in " ".join(output.split())
    assert sys.stdin.buffer.tell() < 100_000


def test_a_piped_shell_stops_at_the_first_error(sql: Sql) -> None:
    script = b"-- it's a comment\n.tables\nCREATE TABLE t (\n  a);\nBEGIN;\nINSERT INTO t VALUES ('\n.quit');\n"
    code, output = sql(stdin=script + b"\nSELECT\nwrong;\nCOMMIT;\n")
    assert code == ExitCode.REJECTED and "no such column: wrong (line 9)" in output
    assert "rolled back" in sql(stdin=b"BEGIN; INSERT INTO t VALUES (1);")[1]
    assert sql(stdin=b"SELECT * FROM t") == (0, "[]\n")


def test_the_shell_has_transactions_ctrl_c_and_history(
    sql: Sql, addr: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTIFY_SQL_HISTORY", str(history := tmp_path / "history"))
    endless = b"WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n) SELECT count(*) FROM n;"
    steps = [
        ("sql> ", b"CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1);\n"),
        ("sql*> ", b"ROLLBACK; SELECT 400 + 44 AS n; " + endless + b"\n"),
        ("444", b"\x03"),
        ("sql> ", b"wrong;\n"),
        ("syntax error", b""),
        ("sql> ", b"SELECT count(*) + 700\n"),
        ("...> ", b"+ 77 AS n FROM t;\n"),
        ("777", b""),
        ("sql> ", b".quit\n"),
    ]
    code, output = in_terminal([*CLI, "sql", addr], tmp_path, steps)
    assert (code, steps) == (0, []), output
    assert "ROLLBACK;" in history.read_text() and history.stat().st_mode & 0o077 == 0


def test_serve_rejects_the_directory_of_the_other_kind_of_node(
    sql: Sql, addr: str, node_directory: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _app.execute(["serve", "--peers", f"1={addr}", "--log-dir", str(node_directory / "logs")]) == ExitCode.USAGE
    assert "add --sql" in capsys.readouterr().err
    shutil.copytree(node_directory / "logs" / "node-1", tmp_path / "node-1")  # a log without its database file
    assert _app.execute(["serve", "--peers", f"1={addr}", "--log-dir", str(tmp_path)]) == ExitCode.USAGE
    assert "add --sql" in capsys.readouterr().err

    async def use_kit() -> None:
        async with one_node(tmp_path / "kit", kit.SharedState()) as raft, kit.on(raft) as shared:
            await shared.dict("settings").set("key", 1)

    asyncio.run(use_kit())
    assert (
        _app.execute(["serve", "--sql", "--peers", f"1={addr}", "--log-dir", str(tmp_path / "kit")]) == ExitCode.USAGE
    )
    assert "was not created with --sql" in capsys.readouterr().err


def test_serve_passes_settings_to_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stores: list[kit.SqliteStore] = []
    monkeypatch.setattr("raftify_ffi.run", lambda store, **_: stores.append(store))

    def serve(*settings: str) -> int:
        return _app.execute(["serve", "--sql", f"--log-dir={tmp_path}", *(f"--sql-setting={one}" for one in settings)])

    versions = ["3.31.0", sqlite3.sqlite_version]
    assert serve("write_timeout=5m", "idle_timeout=30", "max_wal_bytes=2GiB", f"versions={','.join(versions)}") == 0
    limits = stores[0]._limits
    assert (limits.write_timeout, limits.idle_timeout, limits.max_wal_bytes) == (300, 30, 2 << 30)
    assert list(stores[0]._versions.values()) == versions
    for wrong, message in [
        ("timeout=1", "use NAME=VALUE"),
        ("write_timeout=soon", "duration"),
        ("max_wal_bytes", "size"),
    ]:
        assert serve(wrong) == ExitCode.USAGE
        assert message in capsys.readouterr().err


def test_serve_starts_on_a_restored_backup(sql: Sql, addr: str, tmp_path: Path) -> None:
    assert sql("CREATE TABLE t AS SELECT 7 AS v")[0] == 0
    backup, (new,) = str(tmp_path / "backup"), free_addrs(1)
    assert _app.execute(["snapshot", "save", "--timeout=60", addr, backup]) == 0
    assert _app.execute(["snapshot", "restore", backup, "--peers", f"1={new}", "--into", str(tmp_path / "logs")]) == 0
    with node(tmp_path, 1, [new]), closing(dbapi.connect(f"raftify://{new}", timeout=60)) as db:
        assert db.execute("SELECT v FROM t").fetchall() == [(7,)]


def test_null_and_infinity_differ_from_any_text(sql: Sql) -> None:
    query = "VALUES (NULL), ('-'), ('NULL'), (9e999), (-9e999), ('Infinity')"
    cells = [line.strip("│ ") for line in sql(query, options=("-o", "table"))[1].splitlines() if line.startswith("│")]
    assert cells == ["NULL", "-", "'NULL'", "Infinity", "-Infinity", "'Infinity'"]
    values = [row["column1"] for row in json.loads(sql(query)[1])]
    assert values == [None, "-", "NULL", {"float": "Infinity"}, {"float": "-Infinity"}, "Infinity"]
