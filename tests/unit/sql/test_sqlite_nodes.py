"""`SqliteStore` on one node."""

import sqlite3
import textwrap
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import (
    InvalidArgument,
    MembershipError,
    Raft,
    RaftError,
    Refused,
)
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config
from support.polling import until
from support.running.doc_examples import blocks_of
from support.sql.clusters import stores

#: Some tests start several programs, one after the other.
pytestmark = pytest.mark.hangs_after(600)


@pytest.mark.usefixtures("sql_statements")
async def test_a_member_with_another_sqlite_is_refused_and_a_new_one_comes_into_force_everywhere(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(stores(tmp_path), nodes=1)
    own = sqlite3.sqlite_version
    await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (v)")
    monkeypatch.setattr(sqlite3, "sqlite_version", "9.1.0")
    seeds = list(cluster.addrs.values())
    with pytest.raises(MembershipError, match="version 2"):
        await Raft.join_cluster(free_addrs(1)[0], SqliteStore(tmp_path / "2.db"), quick_config(tmp_path), seeds=seeds)
    await cluster.leader.kill()
    with pytest.raises(RaftError, match="was written by SQLite"):
        await cluster[1].start()
    monkeypatch.setattr(cluster, "_store", lambda: SqliteStore(tmp_path / "1.db", versions=[own, "9.1.0"]))
    monkeypatch.setattr(cluster, "_wants_id", False)
    await cluster.start()
    db = SqliteStore.on(cluster.leader.raft)
    await until(lambda: cluster.leader.status.versions.in_force >= 3)
    await db.execute("INSERT INTO t VALUES (1)")
    assert await db.query("SELECT version, sqlite FROM _raftify") == [(3, "9.1.0")]


async def test_a_node_with_another_store_has_no_database(tmp_path: Path) -> None:
    class Store:
        def apply(self, command: bytes) -> None: ...
        def snapshot(self) -> bytes:
            return b""

        def restore(self, snapshot: bytes) -> None: ...

    with pytest.raises(InvalidArgument, match="is a Store"):
        SqliteStore.on(Raft.build(1, "127.0.0.1:0", Store(), quick_config(tmp_path)))
    raft = Raft.build(1, "127.0.0.1:0", SqliteStore(tmp_path / "data.db"), quick_config(tmp_path))
    with pytest.raises(InvalidArgument, match="is not running"):
        await SqliteStore.on(raft).query("SELECT 1", level="stale")


async def run_block(text: str, db: Any, names: dict[str, Any]) -> None:
    exec(f"async def shown(db):\n{textwrap.indent(text, '    ')}", names)
    await names["shown"](db)


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"])
async def test_the_table_rebuild_of_the_page_keeps_child_rows(tmp_path: Path, action: str) -> None:
    (rebuild,) = (block for block in blocks_of("guides", "sqlite.md") if "DROP TABLE" in block.text)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db = SqliteStore.on(raft)
        await db.executescript(f"""
            CREATE TABLE users (name TEXT PRIMARY KEY);
            CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT, name REFERENCES users ON DELETE {action});
            INSERT INTO users VALUES ('ann'), ('bob');
            INSERT INTO orders VALUES (5, 'chair', 'ann'), (7, 'table', 'bob');
        """)
        await run_block(rebuild.text, db, {})
        assert await db.query("SELECT * FROM orders") == [(5, "chair", "ann"), (7, "table", "bob")]
        assert await db.query("SELECT * FROM users") == [("ann",), ("bob",)]
        for wrong, reason in (("users VALUES ('')", "CHECK"), ("orders VALUES (8, 'desk', 'eve')", "FOREIGN KEY")):
            with pytest.raises(Refused, match=reason):
                await db.execute(f"INSERT INTO {wrong}")
