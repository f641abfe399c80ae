"""Clusters that replicate SQL as pages."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi import (
    RaftServiceClient,
    Refused,
)
from raftify_ffi.kit import SqliteStore
from support.harness import ProcessCluster, one_node, serve
from support.plugins.full_disks import Filler
from support.polling import TIMEOUT

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)"


ON_CONNECT = """
def add(db):
    db.create_function("twice", 1, lambda value: 2 * value, deterministic=True)
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
"""


LISTS_MODULES = """
import sys

def add(db):
    db.create_function("modules", 0, lambda: " ".join(sys.modules))
"""


async def test_a_node_with_pages_does_not_load_the_statement_based_code(tmp_path: Path) -> None:
    (tmp_path / "functions.py").write_text(LISTS_MODULES)
    with ProcessCluster(tmp_path, serve("--sql", "--on-connect", "functions:add"), 1) as cluster:
        async with RaftServiceClient.connect(cluster.url()) as client:
            db = SqliteStore.on(client)
            await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
            [(modules,)] = await db.query("SELECT modules()", timeout=TIMEOUT)
    assert "_sql.node.pages" in modules and "_sql.legacy" not in modules


async def test_serve_gives_each_connection_the_functions_of_on_connect(tmp_path: Path) -> None:
    (tmp_path / "functions.py").write_text(ON_CONNECT)
    with ProcessCluster(tmp_path, serve("--sql", "--on-connect", "functions:add"), 1) as cluster:
        async with RaftServiceClient.connect(cluster.url()) as client:
            db = SqliteStore.on(client)
            script = "CREATE TABLE t (v); CREATE INDEX i ON t (twice(v)); INSERT INTO t VALUES (twice('a')), ('b')"
            await db.executescript(script, timeout=TIMEOUT)
            for _ in range(2):  # a repeated query is first tried on the event loop
                rows = await db.query("SELECT twice(v) FROM t ORDER BY v COLLATE backwards", timeout=TIMEOUT)
                assert rows == [("bb",), ("aaaa",)]
            with pytest.raises(Refused, match="TypeError"):
                await db.execute("INSERT INTO t VALUES (NULL)", timeout=TIMEOUT)


async def test_a_request_that_would_fill_the_disk_is_rejected(tmp_path: Path, small_disk: Path) -> None:
    async with one_node(tmp_path, SqliteStore(small_disk / "data.db")) as raft:
        db, insert = SqliteStore.on(raft), f"{NUMBERS} INSERT INTO t SELECT randomblob(100000) FROM n"
        await db.execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        for rows in (130, -1):  # the leader has room to run the first, but not to apply it
            with pytest.raises(Refused, match=r"free (some disk )?space") as caught:
                await db.execute(insert, [rows], timeout=TIMEOUT)
            assert caught.value.committed is False
        with pytest.raises(Refused, match=r"free (some disk )?space"):
            async with db.begin(timeout=TIMEOUT) as tx:
                await tx.execute(insert, [130], timeout=TIMEOUT)
        with pytest.raises(Refused, match="would fill the node's disk"):
            await db.query(f"{NUMBERS} SELECT zeroblob(9000) FROM n ORDER BY -i", [-1], timeout=TIMEOUT)
        await db.execute(insert, [20], timeout=TIMEOUT)
        assert await db.query("SELECT count(*) FROM t", timeout=TIMEOUT) == [(20,)]


async def test_a_node_restarts_from_a_snapshot_whose_index_it_could_not_record(
    tmp_path: Path, small_disk: Path, filler: Filler
) -> None:
    path = small_disk / "data.db"
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE t AS SELECT 1", timeout=TIMEOUT)
        with closing(sqlite3.connect(path)) as reader:
            reader.executescript("BEGIN; SELECT * FROM t")  # the write-ahead log now has to grow
            filler.keep_full(small_disk)
            for extra in range(100):
                await raft.set_state_quota((1 << 30) + extra, timeout=TIMEOUT)
                index = raft.status.applied_index
                assert (await raft.snapshot()).index >= index
        filler.release(small_disk)
    async with one_node(tmp_path, SqliteStore(path)) as raft:
        await SqliteStore.on(raft).execute("INSERT INTO t VALUES (2)", timeout=TIMEOUT)
        assert await SqliteStore.on(raft).query("SELECT * FROM t", timeout=TIMEOUT) == [(1,), (2,)]
