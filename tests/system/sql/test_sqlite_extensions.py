"""Native extensions on the nodes, with sqlite-vec as the example."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from raftify_ffi import Raft
from raftify_ffi._ffi.offline import rebuild
from raftify_ffi.kit import Database, SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, one_node, quick_config
from support.plugins.leader_failures import Failure
from support.plugins.skips import need
from support.polling import TIMEOUT
from support.running.cli_runner import raftify_cli
from support.sql.clusters import connect
from support.sql.extensions import SEARCH, WRITES, insert
from support.sql.extensions import vec as vec


class Plain(NamedTuple):
    """A database that the `sqlite3` shell has written."""

    path: Path
    rows: list[tuple[Any, ...]]


@pytest.fixture
def plain(tmp_path: Path, vec: str) -> Plain:
    need("sqlite3")
    script = ";\n".join([f".load '{vec}'\n{WRITES[0]}", *WRITES[1:], SEARCH])
    output = subprocess.check_output(["sqlite3", "-bail", "-json", tmp_path / "plain.db"], input=script, text=True)
    rows = [tuple(row.values()) for row in json.loads(output)]
    assert len(rows) == 20
    return Plain(tmp_path / "plain.db", rows)


@pytest.fixture
async def raft(tmp_path: Path, vec: str) -> AsyncIterator[Raft[Any]]:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", extensions=[vec])) as node:
        yield node


async def search(db: Database) -> list[Any]:
    assert await db.query("PRAGMA integrity_check", timeout=TIMEOUT) == [("ok",)]
    return list(await db.query(SEARCH, timeout=TIMEOUT))


async def sql(directory: Path, addr: str, *options: str, stdin: bytes = b"") -> str:
    done = await asyncio.to_thread(raftify_cli, directory, "sql", "--timeout=120", *options, addr, stdin=stdin)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def test_a_search_matches_plain_sqlite_after_a_failover_a_vacuum_and_a_restore(
    tmp_path: Path, raft_cluster: RaftClusters, failure: Failure, vec: str, plain: Plain
) -> None:
    cluster = await raft_cluster(lambda id: SqliteStore(tmp_path / f"{id}.db", extensions=[vec]))
    async with connect(*cluster.addrs.values()) as client:
        db = SqliteStore.on(client)
        await db.transaction(WRITES[:2])
        async with db.begin() as tx:
            await tx.execute(WRITES[2])
            await tx.execute(WRITES[3])
            await tx.query(SEARCH)
            await failure.fail(cluster.leader)
            await tx.execute(WRITES[4])
        for node in cluster.nodes:
            assert not node.is_running or await search(SqliteStore.on(node.raft)) == plain.rows
        await db.execute("VACUUM")
        assert await search(db) == plain.rows
        await client.backup(tmp_path / "backup")
    (addr,), store = free_addrs(1), SqliteStore(tmp_path / "restored.db", extensions=[vec])
    rebuild(tmp_path / "backup", tmp_path / "restored", {1: addr})
    async with Raft.build(1, addr, store, quick_config(tmp_path / "restored")) as restored:
        assert await search(SqliteStore.on(restored)) == plain.rows


async def test_a_search_matches_plain_sqlite_after_each_kind_of_import(
    tmp_path: Path, raft: Raft[Any], plain: Plain
) -> None:
    db, shell_dump, own_dump = SqliteStore.on(raft), tmp_path / "shell.sql", tmp_path / "own.sql"
    shell_dump.write_bytes(subprocess.check_output(["sqlite3", plain.path, ".dump --preserve-rowids"]))
    for source in (plain.path, shell_dump, own_dump):
        await sql(tmp_path, raft.addr, "--import", str(source))
        assert await search(db) == plain.rows
        own_dump.write_text(await sql(tmp_path, raft.addr, stdin=b".dump\n"))
        await db.execute(insert(200, 20), timeout=TIMEOUT)
        await db.execute("DROP TABLE items", timeout=TIMEOUT)
