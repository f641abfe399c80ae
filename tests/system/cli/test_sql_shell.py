"""`raftify_cli serve --sql`, the SQL shell, dumps and imports."""

import asyncio
import bz2
import gzip
import io
import json
import lzma
import os
import shutil
import sqlite3
import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

import pytest

from raftify_ffi import dbapi, kit
from raftify_ffi.cli import _app, _sql_dumps
from raftify_ffi.cli._exit import ExitCode
from support.harness import ProcessCluster, free_addrs, one_node, serve
from support.plugins.skips import need
from support.running.directories import copy_running
from support.running.processes import CLI, Process
from support.running.terminals import in_terminal
from support.sql.dbapi_connections import drop_all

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
    with ProcessCluster(node_directory, serve("--sql"), 1) as cluster:
        yield cluster[1].addr


@pytest.fixture
def sql(addr: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Sql:
    """Empties the database. Returns a function that runs the command, and returns its exit code and output."""
    drop_all(addr)

    def run(*arguments: str, stdin: bytes | BinaryIO = b"", options: tuple[str, ...] = ()) -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin) if isinstance(stdin, bytes) else stdin))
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
        (b"CREATE TABLE Zo\xeb (a);\nCOMMIT;\n", "line 24 of the SQL script is not valid UTF-8"),
        (b"", "the dump is truncated"),
        (b"BEGIN;\nINSERT INTO t VALUES(50);\nCOMMIT;\n", "the dump is truncated: its BEGIN (line 2) has no COMMIT"),
        (b"ROLLBACK; -- due to errors\n", "the dump has a ROLLBACK (line 24)"),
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


IMPORT = ("--import=-",)
DUMP = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE t (v);\nINSERT INTO t VALUES('Zoë\n🙂');\nCOMMIT;\n"


def rows(addr: str, query: str = "SELECT * FROM t") -> list[tuple[object, ...]]:
    with closing(dbapi.connect(f"raftify://{addr}", timeout=60)) as db:
        return db.execute(query).fetchall()


def crashed(directory: Path, script: str) -> Path:
    """Returns a database whose files are as a crash at the end of the script would leave them."""
    (directory / "live").mkdir()
    with closing(sqlite3.connect(directory / "live" / "site.db", isolation_level=None)) as db:
        db.executescript(script)
        return shutil.copytree(directory / "live", directory / "crashed") / "site.db"


@pytest.fixture
def in_wal_mode(tmp_path: Path) -> Path:
    """A database with one row in its file, and one in its WAL."""
    script = "CREATE TABLE t AS SELECT 1 AS v; PRAGMA journal_mode = WAL; INSERT INTO t VALUES (2);"
    return crashed(tmp_path, script)


@pytest.mark.parametrize("how", ["symlink", "redirect", "descriptor"])
def test_an_import_finds_the_wal_of_a_file(sql: Sql, addr: str, in_wal_mode: Path, tmp_path: Path, how: str) -> None:
    (tmp_path / "link.db").symlink_to(in_wal_mode)
    with in_wal_mode.open("rb") as file:
        name = {"symlink": tmp_path / "link.db", "redirect": "-", "descriptor": f"/dev/fd/{file.fileno()}"}[how]
        code, output = sql(stdin=file, options=(f"--import={name}",))
    assert (code, json.loads(output), rows(addr)) == (0, {"changed": 2}, [(1,), (2,)])


@pytest.mark.parametrize("how", ["pipe", "fifo", "gzip", "hard link"])
def test_an_import_warns_if_it_cannot_find_the_wal(
    sql: Sql, addr: str, in_wal_mode: Path, tmp_path: Path, how: str
) -> None:
    data, other = in_wal_mode.read_bytes(), tmp_path / "other"
    if how == "fifo":
        os.mkfifo(other)
        threading.Thread(target=other.write_bytes, args=[data], daemon=True).start()
    elif how == "gzip":
        other.write_bytes(gzip.compress(data))
    elif how == "hard link":
        os.link(in_wal_mode, other)
    code, output = sql(stdin=data, options=IMPORT if how == "pipe" else (f"--import={other}",))
    assert (code, rows(addr)) == (0, [(1,)]) and "its -wal file cannot be found" in output


def test_a_hot_journal_is_rolled_back_in_a_copy(sql: Sql, addr: str, tmp_path: Path) -> None:
    path = crashed(
        tmp_path,
        """CREATE TABLE t AS WITH n(v) AS (VALUES (1) UNION SELECT v + 1 FROM n LIMIT 50) SELECT v, zeroblob(3000) FROM n;
        PRAGMA cache_size = 1; BEGIN; UPDATE t SET v = 0;""",
    )
    before = {file: file.read_bytes() for file in path.parent.iterdir()}
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as db:
        assert db.execute("SELECT min(v) FROM t").fetchone() == (0,)
    code, output = sql(options=(f"--import={path}",))
    assert (code, rows(addr, "SELECT sum(v) FROM t")) == (0, [(1275,)]), output
    assert {file: file.read_bytes() for file in path.parent.iterdir()} == before


@pytest.mark.parametrize(
    "data",
    [
        gzip.compress(DUMP.encode()),
        gzip.compress(DUMP[:30].encode()) + gzip.compress(DUMP[30:].encode()),
        gzip.compress(DUMP.replace("\n", "\r\n").encode("utf-16")),
        DUMP.encode("utf-16-le"),
        f"\ufeff{DUMP}".encode("utf-16-be"),
        DUMP.encode("utf-32"),
    ],
    ids=["gzip", "two gzip members", "gzip of PowerShell's", "UTF-16LE", "UTF-16BE", "UTF-32"],
)
def test_a_dump_may_be_gzipped_or_in_a_wide_encoding(sql: Sql, addr: str, data: bytes) -> None:
    code, output = sql(stdin=data, options=IMPORT)
    assert (code, json.loads(output), rows(addr)) == (0, {"changed": 1}, [("Zoë\n🙂",)])


def test_an_input_that_is_incomplete_or_of_another_format_is_named(
    sql: Sql, old: Path, in_wal_mode: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sql_dumps, "CHUNK_BYTES", 10)
    with tarfile.open(tmp_path / "old.tar.gz", "w:gz") as archive:
        archive.add(old, "old.db")
    dump, database = DUMP.encode(), old.read_bytes()
    for data, cause in [
        *((empty, "the input is empty") for empty in (b"", b"\xef\xbb\xbf\r\n", b"-- dump\n", gzip.compress(b""))),
        (dump[:25], "the dump is truncated"),
        (database[:-1], "truncated"),
        (database[:-4096], "check that the file is complete"),
        (gzip.compress(dump)[:-3], "gzip data is truncated or damaged"),
        (gzip.compress(database)[:-8] + bytes(8), "gzip data is truncated or damaged"),
        (DUMP.encode("utf-16")[:-1], "starts as UTF-16LE, but is not valid"),
        (b"CREATE TABLE t AS SELECT 'Zo\xeb';", "is not valid UTF-8"),
        (bz2.compress(dump), "bzip2 -dc"),
        (lzma.compress(dump), "xz -dc"),
        (b"\x28\xb5\x2f\xfd\x24", "zstd -dc"),
        ((tmp_path / "old.tar.gz").read_bytes(), "a tar archive"),
        (Path(shutil.make_archive(str(tmp_path / "old"), "zip", in_wal_mode.parent)).read_bytes(), "a zip archive"),
        (Path(f"{in_wal_mode}-wal").read_bytes(), "a write-ahead log"),
    ]:
        code, output = sql(stdin=data, options=IMPORT)
        assert code != 0 and cause in output, output
    assert "the dump is truncated" in sql("-", stdin=dump[:-8])[1]
    assert sql(".tables") == (0, "")


@pytest.mark.parametrize(
    ("data", "warning"),
    [
        (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n", "the input has no tables"),
        (b"CREATE TABLE t (v);\nINSERT INTO t VALUES (1), (2)", "(line 2) has no semicolon"),
    ],
)
def test_an_input_that_may_be_incomplete_gets_a_warning(sql: Sql, data: bytes, warning: str) -> None:
    code, output = sql(stdin=data, options=IMPORT)
    assert code == 0 and warning in output


def test_text_that_is_not_utf_8_keeps_its_bytes(
    sql: Sql, addr: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    need("sqlite3")
    monkeypatch.setattr(_sql_dumps, "_PAGE_ROWS", 1)
    script = b"""CREATE TABLE t (k PRIMARY KEY, v DEFAULT 'd\xe9j\xe0' /* caf\xe9 */) WITHOUT ROWID;
        INSERT INTO t VALUES (1, 'ok'), ('caf\xe9', 'it''s \xff'), ('\xe9', x'e9'), ('\xea', ''), (x'74', 0.5);"""
    subprocess.run(["sqlite3", path := tmp_path / "latin.db"], input=script, check=True)
    check = "SELECT typeof(k), hex(k), typeof(v), hex(v) FROM t ORDER BY k"
    with closing(sqlite3.connect(path)) as db:
        expected = db.execute(check).fetchall()
    assert sql(options=(f"--import={path}",))[0] == 0
    assert rows(addr, check) == expected
    own_dump = sql(".dump")[1].encode()
    for dump in (own_dump, subprocess.check_output(["sqlite3", path, ".dump"])):
        drop_all(addr)
        code, output = sql(stdin=dump, options=IMPORT)
        assert (code, rows(addr, check)) == (0, expected)
        assert ("not valid UTF-8, first in line 3" in output) == (dump != own_dump)
    assert "64E96AE0" in sql("INSERT INTO t (k) VALUES (2) RETURNING hex(v)")[1]


def test_a_dump_keeps_rowids_for_a_full_text_index_and_keys_that_a_column_compares_as_equal(
    sql: Sql, addr: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sql_dumps, "_PAGE_ROWS", 1)
    script = """CREATE TABLE t (v COLLATE NOCASE, PRIMARY KEY (v COLLATE BINARY)) WITHOUT ROWID;
        INSERT INTO t VALUES ('a'), ('A'), ('B');
        CREATE TABLE notes (body); INSERT INTO notes (rowid, body) VALUES (2, 'red'), (5, 'blue');
        CREATE VIRTUAL TABLE search USING fts5(body, content=notes); INSERT INTO search (search) VALUES ('rebuild');"""
    assert sql(script)[0] == 0
    dump = sql(".dump")[1].encode()
    drop_all(addr)
    assert sql(stdin=dump, options=IMPORT)[0] == 0
    assert (sorted(rows(addr)), rows(addr, "SELECT * FROM search('red')")) == ([("A",), ("B",), ("a",)], [("red",)])


def test_an_import_reads_the_table_and_not_its_damaged_index(sql: Sql, addr: str, tmp_path: Path) -> None:
    with closing(sqlite3.connect(path := tmp_path / "damaged.db")) as db:
        db.executescript(
            """CREATE TABLE t (v, wide TEXT AS ('')); INSERT INTO t VALUES (1), (2); CREATE INDEX i ON t (v) WHERE v = 1;
            PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = 'CREATE INDEX i ON t (v)' WHERE name = 'i';"""
        )
    assert sql(options=(f"--import={path}",))[0] == 0
    assert rows(addr, "SELECT v FROM t") == [(1,), (2,)]


def test_last_insert_rowid_works_across_chunks(sql: Sql, addr: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_sql_dumps, "CHUNK_BYTES", 10)
    script = b"CREATE TABLE t (v);\nINSERT INTO t VALUES (7);\nINSERT INTO t VALUES (last_insert_rowid());\n"
    assert (sql(stdin=script, options=IMPORT)[0], rows(addr)) == (0, [(7,), (1,)])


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
    # A log without its database file.
    copy_running(node_directory / "logs" / "node-1", tmp_path / "node-1")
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
    monkeypatch.setattr("raftify_ffi.cli._serve.run", lambda store, **_: stores.append(store))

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
    with (
        ProcessCluster(tmp_path, serve("--sql"), {1: new}),
        closing(dbapi.connect(f"raftify://{new}", timeout=60)) as db,
    ):
        assert db.execute("SELECT v FROM t").fetchall() == [(7,)]


def test_null_and_infinity_differ_from_any_text(sql: Sql) -> None:
    query = "VALUES (NULL), ('-'), ('NULL'), (9e999), (-9e999), ('Infinity')"
    cells = [line.strip("│ ") for line in sql(query, options=("-o", "table"))[1].splitlines() if line.startswith("│")]
    assert cells == ["NULL", "-", "'NULL'", "Infinity", "-Infinity", "'Infinity'"]
    values = [row["column1"] for row in json.loads(sql(query)[1])]
    assert values == [None, "-", "NULL", {"float": "Infinity"}, {"float": "-Infinity"}, "Infinity"]


# ---- dumps from Python's iterdump ------------------------------------------------------------------------------------


def python_dump(note: str = "a\nb") -> str:
    """`orders` comes before the table that it refers to."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("""
            CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, note TEXT);
            CREATE TABLE orders (user REFERENCES users (id));
            CREATE INDEX by_user ON orders (user);
            CREATE TRIGGER kept AFTER DELETE ON users BEGIN SELECT 1; END;
            INSERT INTO orders VALUES (1);
        """)
        db.execute("INSERT INTO users VALUES (1, ?)", [note])
        db.execute("ANALYZE")
        return "".join(f"{line}\n" for line in db.iterdump())


@pytest.mark.parametrize(
    "saved",
    [
        python_dump().encode(),
        python_dump().encode("utf-8-sig"),
        python_dump().replace("\n", "\r\n").encode("utf-8-sig"),
        python_dump().encode("utf-16"),
        python_dump().replace(";\n", ";").encode(),
        gzip.compress(python_dump().encode(), mtime=0),
    ],
    ids=["plain", "BOM", "CRLF", "UTF-16", "one line", "gzip"],
)
def test_a_python_dump_loads_from_stdin_and_from_a_file(sql: Sql, addr: str, tmp_path: Path, saved: bytes) -> None:
    (path := tmp_path / "dump.sql").write_bytes(saved)
    with path.open("rb") as file:
        for arguments, stdin in [(["-"], saved), ([], saved), ([".read", str(path)], b""), ([], file)]:
            drop_all(addr)
            code, output = sql(*arguments, stdin=stdin)
            assert code == 0, output
            with closing(dbapi.connect(f"raftify://{addr}")) as db:
                assert db.execute("SELECT note FROM orders JOIN users ON user = id").fetchall() == [("a\nb",)]


def test_a_large_python_dump_is_loaded_in_chunks(sql: Sql, addr: str) -> None:
    assert sql("-", stdin=python_dump("x" * _sql_dumps.CHUNK_BYTES).encode())[0] == 0
    with closing(dbapi.connect(f"raftify://{addr}")) as db:
        assert db.execute("SELECT length(note) FROM users").fetchall() == [(_sql_dumps.CHUNK_BYTES,)]


@pytest.mark.deep
def test_a_python_dump_that_exceeds_one_command_loads_beside_other_tables(sql: Sql, tmp_path: Path) -> None:
    rows = f"""INSERT INTO "notes" VALUES('{"x" * (1 << 20)}');\n""" * 17
    (path := tmp_path / "dump.sql").write_text(python_dump().replace("\n", f"\nCREATE TABLE notes (text);\n{rows}", 1))
    script = f"CREATE TABLE other (x);\n.read {path}\nSELECT count(*) AS notes FROM notes;\nPRAGMA foreign_keys;\n"
    code, output = sql(stdin=script.encode())
    assert code == 0, output
    assert '"notes": 17' in output and '"foreign_keys": 1' in output


def test_a_python_dump_loads_through_a_pipe(sql: Sql) -> None:
    reading, writing = os.pipe()
    os.write(writing, python_dump().encode())
    os.close(writing)
    with open(reading, "rb") as pipe:
        code, output = sql(stdin=pipe)
    assert code == 0, output


@pytest.mark.parametrize("separator", ["\n", " "])
def test_a_program_that_starts_like_a_python_dump_gets_each_result(
    sql: Sql, addr: str, tmp_path: Path, separator: str
) -> None:
    with Process([*CLI, "sql", addr], tmp_path) as shell:
        shell.send_line(f'BEGIN TRANSACTION;{separator}CREATE TABLE a (x); INSERT INTO "a" VALUES(1);')
        shell.wait_for_line("changed")
        shell.send_line('CREATE TABLE orders (user REFERENCES users); INSERT INTO "orders" VALUES(1);')
        shell.wait_for_line("--import -")
        assert shell.wait() != 0


@pytest.mark.parametrize(
    "statements",
    [
        'CREATE TABLE b (id REFERENCES a); INSERT INTO "b" VALUES(7); SELECT 1; COMMIT;',
        "CREATE TABLE b (id REFERENCES a); INSERT INTO b VALUES (7); COMMIT;",
        'CREATE TABLE q (id REFERENCES a); CREATE TABLE c (x); INSERT INTO "q" VALUES(7); COMMIT;',
        'CREATE TABLE z (x); INSERT INTO "z" VALUES(1); CREATE TABLE y (id REFERENCES a); INSERT INTO "y" VALUES(7); COMMIT;',
    ],
)
def test_a_script_that_starts_like_a_python_dump_has_its_foreign_keys_enforced(sql: Sql, statements: str) -> None:
    script = f"BEGIN TRANSACTION;\nCREATE TABLE a (id INTEGER PRIMARY KEY);\n{statements}\n"
    code, output = sql("-", stdin=script.encode())
    assert code != 0 and "FOREIGN KEY" in output
