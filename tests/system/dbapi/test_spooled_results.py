"""Cursors and the CLI keep a large result in a temporary file."""

import gc
import json
import os
import sqlite3
import tempfile
import tracemalloc
import warnings
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from raftify_ffi import dbapi
from raftify_ffi._sql.client import attempts, results
from raftify_ffi.cli import _sql, _sql_dumps
from support.running.cli_runner import answer, raftify_cli
from support.sql.dbapi_connections import drop_all

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
#: 70 MB, which is more than one reply can hold.
LARGE_ROWS, ROW_BYTES = 700, 100_000
LARGE = f"{NUMBERS.format(LARGE_ROWS)} SELECT i, zeroblob({ROW_BYTES}) FROM n"
ROWS = [(number, f"é\x1b{number}") for number in range(1, 51)]


@pytest.fixture
def db(sql_addr: str) -> Iterator[dbapi.Connection]:
    drop_all(sql_addr)
    with closing(dbapi.connect(f"raftify://{sql_addr}", timeout=60, isolation_level=None)) as db:
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v word)")
        db.executemany("INSERT INTO t VALUES (?, ?)", ROWS)
        yield db


@pytest.fixture
def spools(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Makes small results use a temporary file, and returns the files."""
    files, create = [], tempfile.TemporaryFile

    def record(*arguments: Any, **named: Any) -> Any:
        file = create(*arguments, **named)
        files.extend([file] * ("prefix" in named))
        return file

    monkeypatch.setattr(tempfile, "TemporaryFile", record)
    monkeypatch.setattr(attempts, "BATCH_BYTES", 50)
    monkeypatch.setattr(results, "_MEMORY_BYTES", 100)
    return files


@contextmanager
def allocating_at_most(megabytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < megabytes << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("begin", ["", pytest.param("BEGIN", marks=pytest.mark.deep), "BEGIN IMMEDIATE"])
def test_a_cursor_reads_more_than_a_reply_holds_with_little_memory(db: dbapi.Connection, begin: str) -> None:
    db.execute(begin)
    with allocating_at_most(16):
        cursor = db.execute(LARGE)
        db.rollback()
        assert [(number, len(blob)) for number, blob in cursor] == [(n + 1, ROW_BYTES) for n in range(LARGE_ROWS)]


def test_a_cursor_has_its_rows_after_the_table_is_gone(db: dbapi.Connection, spools: list[Any]) -> None:
    cursor = db.execute("SELECT * FROM t")
    assert (cursor.description[1][0], cursor.rowcount) == ("v", -1)
    assert [cursor.fetchone(), *cursor.fetchmany(20)] == ROWS[:21]
    db.execute("DROP TABLE t")
    assert [file.closed for file in spools] == [False]
    assert cursor.fetchall() == ROWS[21:] and cursor.fetchone() is None
    assert spools[0].closed


def test_the_file_is_closed_with_its_cursor(db: dbapi.Connection, spools: list[Any]) -> None:
    closed, reused, dropped = (db.execute("SELECT * FROM t") for _ in range(3))
    closed.close()
    reused.execute("SELECT 1")
    del dropped
    db.execute("SELECT 1")
    gc.collect()
    assert [file.closed for file in spools] == [True] * 3


def test_converters_and_factories_apply_to_every_batch(
    db: dbapi.Connection, spools: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sqlite3.converters, "WORD", len)
    db.detect_types, db.row_factory = sqlite3.PARSE_DECLTYPES, sqlite3.Row
    assert [row["v"] for row in db.execute("SELECT * FROM t")] == [len(text.encode()) for _, text in ROWS]
    assert spools


def test_an_interrupted_fetch_skips_no_row(
    db: dbapi.Connection, spools: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> bytes:
        raise KeyboardInterrupt

    cursor, seen = db.execute("SELECT * FROM t"), []
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(os, "pread", interrupt)
        while True:
            seen.append(next(cursor))
    assert seen and seen + cursor.fetchall() == ROWS


def test_a_forked_child_and_its_parent_both_read_all_rows(db: dbapi.Connection, spools: list[Any]) -> None:
    cursor = db.execute("SELECT * FROM t")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about forking with threads
        child = os.fork()
    if not child:
        try:
            os._exit(cursor.fetchall() != ROWS or not spools[0].closed)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    assert cursor.fetchall() == ROWS


@pytest.mark.deep
def test_a_full_temporary_directory_fails_only_results_that_do_not_fit_in_memory(
    db: dbapi.Connection, small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(small_disk))
    monkeypatch.setattr(results, "_MAX_MEMORY_BYTES", 12 << 20)
    assert [row[0] for row in db.execute(f"{LARGE} LIMIT 240")] == list(range(1, 241))
    with pytest.raises(sqlite3.OperationalError, match=r"No space left on device.*TMPDIR") as full:
        db.execute(LARGE)
    assert str(small_disk) in str(full.value)
    assert os.statvfs(small_disk).f_bfree == os.statvfs(small_disk).f_blocks


async def test_sqlalchemy_streams_a_large_result(sql_addr: str) -> None:
    url, query = (
        f"sqlite+raftify://{sql_addr}?timeout=60",
        sa.text(f"{LARGE} LIMIT 200").execution_options(yield_per=10),
    )
    engine, async_engine = sa.create_engine(url), create_async_engine(url)
    with engine.connect() as connection, allocating_at_most(16):
        assert sum(len(blob) for _, blob in connection.execute(query)) == 200 * ROW_BYTES
    async with async_engine.connect() as connection:
        with allocating_at_most(16):
            assert sum([len(blob) async for _, blob in await connection.stream(query)]) == 200 * ROW_BYTES
        assert len((await connection.execute(sa.text(f"{LARGE} LIMIT 60"))).all()) == 60
    engine.dispose()
    await async_engine.dispose()


@pytest.mark.parametrize("in_shell", [False, True])
def test_the_cli_prints_a_result_page_by_page(
    db: dbapi.Connection,
    sql_addr: str,
    spools: list[Any],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    in_shell: bool,
) -> None:
    def run(output: str, sql: str) -> Any:
        arguments = ("sql", "--timeout=60", "-o", output, sql_addr)
        return raftify_cli(tmp_path, *arguments, *[sql] * (not in_shell), stdin=f"{sql};".encode())

    monkeypatch.setattr(_sql, "_PAGE_VALUES", 40)
    expected = json.dumps([{"id": id, "v": v} for id, v in ROWS], indent=2, ensure_ascii=False)
    assert run("json", "SELECT * FROM t").stdout == expected + "\n"
    assert answer(run("json", "SELECT * FROM t WHERE 0")) == []
    lines = [line.replace("┃", "│").split("│")[1:-1] for line in run("table", "SELECT * FROM t").stdout.splitlines()]
    cells = [tuple(map(str.strip, line)) for line in lines if line]
    assert [row for row in cells if row != ("id", "v")] == [(str(id), f"é\\x1b{id}") for id, _ in ROWS]
    assert cells.count(("id", "v")) == 3 and len(spools) == 2


def test_a_dump_does_not_depend_on_batches(
    db: dbapi.Connection, sql_addr: str, spools: list[Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sql_dumps, "_PAGE_ROWS", 25)
    with closing(sqlite3.connect(":memory:")) as copy:
        copy.executescript(raftify_cli(tmp_path, "sql", "--timeout=60", sql_addr, ".dump").stdout)
        assert copy.execute("SELECT * FROM t").fetchall() == ROWS
    assert spools
