"""An archive from before the switch to pages is exported with any SQLite."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from raftify_ffi.kit import SqliteStore
from support.archive.archiving import archiving
from support.archive.restored_nodes import archive_cli
from support.harness import LoopCluster
from support.polling import until
from support.running.cli_runner import answer

RELEASES = ["3.33.0", "3.34.1"]


async def test_an_archive_that_spans_two_releases_of_sqlite_is_exported(tmp_path: Path) -> None:
    archive, versions = tmp_path / "archive", RELEASES[:1]

    def store() -> SqliteStore:
        return SqliteStore(tmp_path / "data.db", versions=versions)

    with pytest.MonkeyPatch.context() as older:
        older.setattr("raftify_ffi._sql.node_store.SqlNodeStore._request_pages", lambda *_: None)
        older.setattr(sqlite3, "sqlite_version", RELEASES[0])
        async with LoopCluster(store, tmp_path / "logs", 1) as cluster:
            await SqliteStore.on(cluster[1].raft).execute("CREATE TABLE t AS SELECT 1 AS v")
            async with archiving(cluster.addrs.values(), archive) as archived:
                await SqliteStore.on(cluster[1].raft).execute("INSERT INTO t VALUES (2)")
                before_upgrade = await archived()

                await cluster[1].stop()
                versions.append(RELEASES[1])
                older.setattr(sqlite3, "sqlite_version", RELEASES[1])
                await cluster[1].start()
                await until(lambda: cluster[1].raft.status.versions.in_force == 3)
                await SqliteStore.on(cluster[1].raft).execute("INSERT INTO t VALUES (3)")
                await archived()

    for name, options, expected in [("early.db", ["--to", before_upgrade], [1, 2]), ("late.db", [], [1, 2, 3])]:
        answer(await archive_cli(archive, "export", tmp_path / name, *options))
        with closing(sqlite3.connect(tmp_path / name)) as db:
            assert [value for (value,) in db.execute("SELECT v FROM t")] == expected
