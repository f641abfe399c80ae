"""The digests of SQLite databases: only content counts, and a difference is reported with its table and key."""

import asyncio
import queue
import shutil
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi._sql.legacy.digests import SqlDigests
from support.replicated.digest_passes import differences
from support.sql.store_driver import opened

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE users (id INTEGER PRIMARY KEY, name, loud AS (upper(name)));
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4500) INSERT INTO users SELECT i, 'u' || i FROM n;
CREATE TABLE "odd ""name" (a COLLATE NOCASE, b, c, PRIMARY KEY (a, b DESC)) WITHOUT ROWID;
INSERT INTO "odd ""name" SELECT iif(id % 2, 'é', 'B'), name, 0 FROM users;
CREATE TABLE long_keys (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
INSERT INTO long_keys SELECT printf('%04d%.5000c', id, 'x'), 0 FROM users WHERE id < 800;
CREATE TABLE no_key (rowid, oid, _rowid_);
INSERT INTO no_key SELECT id, 0, CAST(x'ff' AS TEXT) FROM users WHERE id < 2500;
CREATE TABLE files (data);
INSERT INTO files VALUES (zeroblob(3000000)), (x'00');
CREATE VIRTUAL TABLE notes USING fts5(text);
INSERT INTO notes VALUES ('one');
INSERT INTO notes VALUES ('two');
"""


def run(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.executescript(f"PRAGMA synchronous = OFF; {script}")


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("digests") / "original.db"
    run(path, SCHEMA)
    return path


@pytest.fixture
def copies(original: Path, tmp_path: Path) -> list[Path]:
    return [Path(shutil.copy(original, tmp_path / f"{name}.db")) for name in "ab"]


async def compare(paths: list[Path], between: Callable[[], object] = lambda: None) -> list[str]:
    return await differences(*(SqlDigests(path).digest for path in paths), between=between)


async def test_statistics_do_not_count_once_the_leader_has_changed_its_sqlite(copies: list[Path]) -> None:
    run(copies[0], "ANALYZE users; ANALYZE files")
    run(copies[1], "ANALYZE files; ANALYZE users")
    assert await compare(copies) == ["table sqlite_stat1, rowid 1"]

    digests = SqlDigests(copies[0], lambda: True).digest, SqlDigests(copies[1]).digest
    assert await differences(*digests) == []
    run(copies[1], "DELETE FROM users WHERE id = 7")
    assert await differences(*digests) == ["table users, rowid 7"]


async def test_the_page_layout_and_full_text_segments_do_not_count(copies: list[Path]) -> None:
    relayout = "PRAGMA journal_mode = DELETE; PRAGMA page_size = 1024; VACUUM; PRAGMA journal_mode = WAL"
    run(copies[1], f"INSERT INTO notes(notes) VALUES ('optimize'); {relayout}")
    assert await compare(copies) == []


@pytest.mark.parametrize(
    ("change", "label"),
    [
        ("UPDATE users SET name = CAST(name AS BLOB) WHERE id = 4321", "table users, rowid 4321"),
        ("DELETE FROM users WHERE id = 2345", "table users, rowid 2345"),
        ("INSERT INTO users VALUES (99999, '')", "table users, rowid 99999"),
        ("""DELETE FROM "odd ""name" WHERE b = 'u1001' """, """table odd "name, a 'é', b 'u1001'"""),
        ("UPDATE long_keys SET value = 0.0 WHERE key LIKE '0777%'", "table long_keys, key '0777xxx"),
        ("UPDATE no_key SET oid = 1 WHERE rowid = 2400", "table no_key"),
        ("UPDATE files SET data = zeroblob(3000001) WHERE rowid = 1", "table files, rowid 1"),
        ("UPDATE notes SET text = 'six' WHERE rowid = 2", "table notes_content, rowid 2"),
        ("CREATE INDEX by_name ON users (name)", "schema, type 'index', name 'by_name'"),
        ("PRAGMA user_version = 2", "PRAGMA user_version"),
    ],
)
async def test_a_single_change_is_reported_once_with_its_key(copies: list[Path], change: str, label: str) -> None:
    run(copies[len(change) % 2], change)
    (found,) = await compare(copies)
    assert found.startswith(label)


async def test_a_pass_ends_while_a_table_grows_faster_than_it_is_read(copies: list[Path]) -> None:
    run(copies[0], "DELETE FROM users WHERE id = 4400")

    def write() -> None:
        for path in copies:
            run(path, "INSERT INTO users (name) SELECT name FROM users LIMIT 1000")

    assert await compare(copies, write) == ["table users, rowid 4400"]


@pytest.mark.usefixtures("sql_statements")
async def test_a_cancelled_digest_closes_its_connection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    connections: queue.Queue[sqlite3.Connection] = queue.Queue()
    may_continue = threading.Event()

    def connect(path: Path) -> sqlite3.Connection:
        connections.put(db := sqlite3.connect(path, isolation_level=None, check_same_thread=False))
        may_continue.wait()
        return db

    monkeypatch.setattr("raftify_ffi._sql.legacy.digests.connect", connect)
    async with opened(tmp_path / "data.db") as store:
        digesting = asyncio.ensure_future(store.methods.digest(b""))
        db = await asyncio.to_thread(connections.get)
        digesting.cancel()
        await asyncio.wait([digesting])
        may_continue.set()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        db.execute("SELECT 1")
