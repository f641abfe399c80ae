"""The limits of the bundled SQLite, and the functions that users define in Python."""

import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.locations import TESTS
from support.running.processes import run_command
from support.sql.native_sql import NativeSql, native_sql


@pytest.fixture
def db(tmp_path: Path) -> Iterator[NativeSql]:
    with native_sql(tmp_path, max_write_memory=4 << 20) as opened:
        opened.write("CREATE TABLE t (v)")
        yield opened


def test_djangos_functions_can_be_registered(db: NativeSql) -> None:
    for connection in (db.writer, db.reader):
        pytest.importorskip("django.db.backends.sqlite3._functions").register(connection)
        with pytest.raises(sqlite3.NotSupportedError, match="can only read"):
            connection.execute("DELETE FROM t")
    sql = (
        "SELECT django_date_extract('year', '2020-02-03'), VAR_POP(column1), 'a' REGEXP '(?=a)' FROM (VALUES (1), (3))"
    )
    assert db.query(sql) == db.write(sql)[0] == [(2020, 1, 1)]


FORKS = """
import os, sys
from pathlib import Path
from support.sql.native_sql import native_sql
from raftify_ffi import Closed

with native_sql(Path(sys.argv[1])) as db:
    db.write("CREATE TABLE t (v)")
    if not (child := os.fork()):
        try:
            db.query("SELECT 1")
        except Closed:
            db.writer.close(), db.reader.close(), db.database.close()
            with native_sql(Path(sys.argv[1], "child")) as own:
                print(own.write("SELECT 1"), flush=True)
        os._exit(0)
    os.waitpid(child, 0)
    db.write("INSERT INTO t VALUES (2)")
    print(db.query("SELECT v FROM t"))
"""


def test_a_forked_child_cannot_touch_its_parents_database_but_can_open_its_own(tmp_path: Path) -> None:
    support = f"import sys; sys.path.insert(0, {str(TESTS)!r})"
    done = run_command([sys.executable, "-c", support + FORKS, str(tmp_path)], tmp_path)
    assert done.stdout == "[[(1,)]]\n[(2,)]\n", done.stderr
