"""Files with a cluster's data are created for their owner only, and existing ones keep their permissions."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftify_ffi import Raft
from raftify_ffi._ffi.offline import rebuild
from raftify_ffi._sql.legacy.copies import SnapshotChunks
from raftify_ffi.kit import SqliteStore
from support.harness import free_addrs, one_node, quick_config
from support.polling import TIMEOUT
from support.state_machines.stores import KeyValue


@pytest.fixture(autouse=True)
def permissive_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def exposed(*roots: Path) -> list[str]:
    """Returns the paths at or below `roots` that the group or others can access."""
    return [str(path) for root in roots for path in (root, *root.rglob("*")) if mode(path) & 0o077]


async def test_logs_snapshots_and_backups_are_private(tmp_path: Path, log_engine: str) -> None:
    logs, backup = tmp_path / "logs", tmp_path / "backup"
    (tmp_path / "backup.part").write_bytes(b"left by a killed command")
    async with one_node(logs, KeyValue(), log_engine=log_engine, trailing_entries=0) as one:
        await one.propose(b"password=example")
        await one.backup(backup)
        (addr,) = free_addrs(1)
        async with Raft.build(2, addr, KeyValue(), quick_config(logs), {1: one.addr}) as two:
            await one.members.add(2, addr, learner=True)
            await two.wait_for(applied=one.status.applied_index, timeout=TIMEOUT)
    assert list((logs / "node-2" / "snapshots").iterdir()), "it has received a snapshot"
    rebuild(backup, tmp_path / "restored", {1: addr})
    rebuild(logs / "node-1", tmp_path / "recovered", {1: addr})
    assert exposed(logs / "node-1", logs / "node-2", backup, tmp_path / "restored", tmp_path / "recovered") == []
    assert mode(logs) == 0o777, "other users' nodes may share the parent"


@pytest.mark.usefixtures("sql_statements")
async def test_the_sqlite_file_and_its_copies_are_private(tmp_path: Path) -> None:
    database = tmp_path / "sql" / "app.db"
    async with one_node(tmp_path / "logs", SqliteStore(database)) as node:
        await SqliteStore.on(node).execute("CREATE TABLE t (n INTEGER)")
        copy = SnapshotChunks(database)
        await anext(copy)
        modes = {path.name: mode(path) for path in database.parent.iterdir()}
        await copy.aclose()
    assert modes == dict.fromkeys(["app.db", "app.db-wal", "app.db-shm", "app.db-snapshot", "app.db-check"], 0o600)


async def test_permissions_that_an_operator_has_set_are_kept(tmp_path: Path) -> None:
    database, directory = tmp_path / "app.db", tmp_path / "logs" / "node-1"
    directory.mkdir(mode=0o750, parents=True)
    database.touch(mode=0o640)
    async with one_node(tmp_path / "logs", SqliteStore(database)) as node:
        await SqliteStore.on(node).execute("CREATE TABLE t (n INTEGER)")
        assert (mode(directory), mode(database), mode(tmp_path / "app.db-wal")) == (0o750, 0o640, 0o640)
