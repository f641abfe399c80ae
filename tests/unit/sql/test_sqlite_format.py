"""The library format of an SQL cluster, on real nodes."""

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import FormatTooNew, Raft, Refused, cli_main
from raftify_ffi._sql import node_store
from raftify_ffi._sql.legacy.file import remove
from raftify_ffi.kit import SqliteStore
from raftify_ffi.testing import RaftClusters
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT, until

pytestmark = pytest.mark.usefixtures("sql_statements")


async def applied_format(raft: Raft[Any]) -> int:
    """Returns the format in which this node applies a command: only format 1 accepts `CREATE TABLE temp.x`."""
    try:
        await SqliteStore.on(raft).execute("CREATE TABLE IF NOT EXISTS temp.probe (v)", timeout=TIMEOUT)
    except Refused as error:
        if "temporary" not in str(error):
            raise
        return 2
    return 1


async def wait_for_format_2(raft: Raft[Any]) -> None:
    await until(lambda: raft.status.format is not None and raft.status.format.active >= 2)


@pytest.mark.parametrize("upgrades", [("library", "sqlite"), ("sqlite", "library")], ids=" then ".join)
async def test_the_library_format_and_the_sqlite_version_rise_independently(
    raft_cluster: RaftClusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, upgrades: tuple[str, str]
) -> None:
    versions = [sqlite3.sqlite_version, "9.1.0"]
    monkeypatch.setattr(node_store, "NEWEST_FORMAT", 1)
    cluster = await raft_cluster(lambda node_id: SqliteStore(tmp_path / f"{node_id}.db", versions=versions))
    await SqliteStore.on(cluster.leader.raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
    format, version = 1, 2
    for upgrade in upgrades:
        if upgrade == "library":
            monkeypatch.setattr(node_store, "NEWEST_FORMAT", 2)
        else:
            monkeypatch.setattr(sqlite3, "sqlite_version", versions[1])
        for node in cluster.nodes:
            assert await applied_format(node.raft) == format
            await node.stop()
            await node.start()
        raft = cluster.nodes[-1].raft
        if upgrade == "library":
            await wait_for_format_2(raft)
            format = 2
        else:
            await until(lambda raft=raft: raft.status.versions is not None and raft.status.versions.in_force >= 3)
            version = 3
        for node in cluster.nodes:
            db = SqliteStore.on(node.raft)
            assert await applied_format(node.raft) == format
            await db.execute("INSERT INTO t VALUES (?)", [upgrade], timeout=TIMEOUT)
            assert await db.query("SELECT version FROM _raftify", timeout=TIMEOUT) == [(version,)]
    for node in cluster.nodes:
        assert await SqliteStore.on(node.raft).query("SELECT count(*) FROM t", timeout=TIMEOUT) == [(6,)]


async def test_files_snapshots_and_backups_of_format_2_continue_in_format_2(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    addr = free_addrs(1)[0]

    def node(name: str) -> Raft[SqliteStore]:
        return Raft.build(1, addr, SqliteStore(tmp_path / f"{name}.db"), quick_config(tmp_path / name), {1: addr})

    async def cli(*words: object) -> None:
        await asyncio.to_thread(asyncio.run, cli_main(["raftify_cli", *map(str, words)]))

    async def check(name: str) -> None:
        async with node(name) as raft:
            assert await applied_format(raft) == 2
            assert await SqliteStore.on(raft).query("SELECT v FROM t", timeout=TIMEOUT) == [("old",), ("new",)]

    # The row 'old' exists only if its command is applied in format 1, and 'wrong' only if the next one is, too.
    with monkeypatch.context() as older:
        older.setattr(node_store, "NEWEST_FORMAT", 1)
        async with node("source") as raft:
            script = "CREATE TABLE t (v); CREATE TABLE temp.a (v); INSERT INTO t VALUES ('old')"
            await SqliteStore.on(raft).executescript(script, timeout=TIMEOUT)
    async with node("source") as raft:
        await wait_for_format_2(raft)
        db = SqliteStore.on(raft)
        with pytest.raises(Refused, match="temporary"):
            await db.executescript("CREATE TABLE temp.b (v); INSERT INTO t VALUES ('wrong')", timeout=TIMEOUT)
        await db.execute("INSERT INTO t VALUES ('new')", timeout=TIMEOUT)
    await check("source")  # from the file
    remove(tmp_path / "source.db")
    await check("source")  # from the log
    async with node("source"):
        await cli("snapshot", "save", addr, tmp_path / "backup")
    remove(tmp_path / "source.db")
    await cli("snapshot", "restore", tmp_path / "backup", "--into", tmp_path / "restored", f"--peers=1={addr}")
    for name in ("source", "restored"):  # from a snapshot
        with monkeypatch.context() as older, pytest.raises(FormatTooNew, match="library format 2"):
            older.setattr(node_store, "NEWEST_FORMAT", 1)
            async with node(name) as raft:
                await raft.wait(timeout=TIMEOUT)
        await check(name)
