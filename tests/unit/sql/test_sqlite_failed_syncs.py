"""A failed sync stops an SQL node. The tests in `sqlite/src/storage/tests/processes.rs` make the bundled SQLite's fail."""

import asyncio
import errno
import os
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from raftify_ffi import RaftError, Role, StorageError
from raftify_ffi._sql.legacy import checkpoints, syncs
from raftify_ffi._sql.node.pages import disk, native
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT, until


def fail_to_sync(_descriptor: int) -> None:
    raise OSError(errno.EIO, "Input/output error")


async def test_an_idle_node_stops_once_its_database_has_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def check(_database: object) -> None:
        raise StorageError("a sync has failed")

    monkeypatch.setattr(disk, "_CHECK_INTERVAL_S", 0.01)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        await SqliteStore.on(raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        monkeypatch.setattr(native.Database, "check", check)
        while (status := raft.status).role is not Role.STOPPED:
            await asyncio.sleep(0)  # to see the first status with that role
        assert "a sync has failed" in status.error


@pytest.mark.usefixtures("sql_statements")
async def test_a_failed_checkpoint_stops_a_node_that_replicates_statements(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "_INTERVAL_S", 0.0)
    monkeypatch.setattr(os, "fsync", fail_to_sync)
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        with suppress(RaftError):
            await SqliteStore.on(raft).execute("CREATE TABLE t (v)", timeout=TIMEOUT)
        await until(lambda: raft.status.role is Role.STOPPED)
        assert "data.db: a checkpoint has failed" in raft.status.error


def test_a_failed_sync_during_a_restore_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    has_synced = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda descriptor: (has_synced.set(), fail_to_sync(descriptor)))
    path = tmp_path / "copy.db"
    with path.open("wb"), pytest.raises(OSError, match="Input/output error"), syncs.synced_meanwhile(path):
        assert has_synced.wait(TIMEOUT)
