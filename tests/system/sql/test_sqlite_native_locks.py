"""Python's `sqlite3` opens the bundled SQLite's file in the same process."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from support.sql.native_sql import native_sql

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs open file description locks")

WRITE = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN IMMEDIATE')"


def test_sqlite3_can_read_and_close_the_file_but_cannot_write_or_unlock_it(tmp_path: Path) -> None:
    path = tmp_path / "data.db"
    with native_sql(tmp_path) as db:
        db.write("CREATE TABLE t (v)")
        for count in (1, 2):
            db.write("INSERT INTO t VALUES (1)")
            with closing(sqlite3.connect(path, timeout=0)) as other:
                assert other.execute("SELECT count(*) FROM t").fetchall() == [(count,)]
                with pytest.raises(sqlite3.OperationalError, match="locked"):
                    other.execute("DELETE FROM t")
        assert (tmp_path / "data.db-wal").exists()
        assert b"database is locked" in subprocess.run([sys.executable, "-c", WRITE, path], capture_output=True).stderr


def test_a_read_transaction_of_sqlite3_keeps_its_state_while_the_node_restarts(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "data.db", isolation_level=None)) as other:
        with native_sql(tmp_path) as db:
            db.write("CREATE TABLE t (v)", "CREATE TABLE later (v)", "INSERT INTO later VALUES ('old')")
            other.execute("BEGIN")
            other.execute("SELECT * FROM t").fetchall()
        for _ in range(2):
            with native_sql(tmp_path) as db:
                db.write("UPDATE later SET v = 'new'")
                db.database.empty_wal(lambda: None)
        assert other.execute("SELECT v FROM later").fetchall() == [("old",)]
        other.execute("COMMIT")
        assert other.execute("SELECT v FROM later").fetchall() == [("new",)]
