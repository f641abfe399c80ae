"""The disk space of an SQL node, without a small file system."""

import asyncio
import threading
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi._capacity.plan import MIB
from raftify_ffi._sql.node.pages import database, native
from support.polling import TIMEOUT, until
from support.sql.disk import CREATE, REWRITE, insert, share, wal_bytes
from support.sql.store_driver import Alone, opened


async def test_applying_waits_for_a_snapshot_that_keeps_the_wal_full(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_wal_bytes=MIB) as db:
        await db.run(CREATE, insert(MIB // 2))
        snapshot = db.methods.snapshot()
        while share(db, "wal").used <= MIB:
            await db.run(REWRITE)
        size, writing = wal_bytes(tmp_path), asyncio.create_task(db.run(REWRITE))
        await until(lambda: db.index > db.methods.opened.applied_index)
        assert [chunk async for chunk in snapshot] and not writing.done() and wal_bytes(tmp_path) == size
        await snapshot.aclose()
        assert await writing == [[]] and wal_bytes(tmp_path) < MIB


async def test_a_cancelled_open_releases_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    databases, may_return = [], threading.Event()

    def open_slowly(*arguments: Any, open_database: Any = database.Database) -> Any:
        databases.append(open_database(*arguments))
        may_return.wait(TIMEOUT)
        return databases[-1]

    monkeypatch.setattr(database, "Database", open_slowly)
    opening = asyncio.create_task(Alone(tmp_path / "data.db").methods.open())
    await until(lambda: databases)
    opening.cancel()
    may_return.set()
    with pytest.raises(asyncio.CancelledError):
        await opening
    async with opened(tmp_path / "data.db") as db:
        assert await db.run(CREATE) == [[]]


async def test_a_cancelled_open_waits_for_the_thread_that_inspects_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_begun, may_return = threading.Event(), threading.Event()
    monkeypatch.setattr(native, "file_mode", lambda _: (has_begun.set(), may_return.wait(TIMEOUT)))
    opening = asyncio.create_task(Alone(tmp_path / "data.db").methods.open())
    await until(has_begun.is_set)
    opening.cancel()
    for _ in range(10):
        await asyncio.sleep(0)
    has_ended_early = opening.done()
    may_return.set()
    with pytest.raises(asyncio.CancelledError):
        await opening
    assert not has_ended_early
