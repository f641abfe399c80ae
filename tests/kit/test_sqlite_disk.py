"""SQL nodes on small disks: the write-ahead log, pausing, the reserve, and `VACUUM` at the quota."""

from __future__ import annotations

import asyncio
import shutil
import sqlite3
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from polling import until
from skips import need, not_applicable
from sqlite_store import Alone, copied, opened

from raftify_ffi import Refused
from raftify_ffi._capacity.host import disk_size
from raftify_ffi._capacity.plan import MIB, DiskPlan
from raftify_ffi._model.prepare import DiskRoom
from raftify_ffi._model.store_interface import Host
from raftify_ffi._sql.format import read_indexed_rows, write_session_query
from raftify_ffi._sql.node.pages import leader as page_leader

TIMEOUT_S = 120.0
PLAN = DiskPlan(64 * MIB)
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
CREATE = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)"
REWRITE = "UPDATE t SET data = randomblob(900)"
PINNED = "another process keeps a read transaction open"


def insert(size_bytes: int) -> str:
    """Four of these rows fill a page."""
    return f"{NUMBERS.format(size_bytes // 1024)} INSERT INTO t SELECT NULL, randomblob(900) FROM n"


@pytest.fixture(scope="module")
def mounts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Path]]:
    need("mount")
    with ExitStack() as stack:
        paths = [tmp_path_factory.mktemp("disk") for _ in range(3)]
        for path in paths:
            command = ["mount", "-t", "tmpfs", "-o", f"size={PLAN.total}", "tmpfs", path]
            if (done := subprocess.run(command, capture_output=True, text=True)).returncode:
                not_applicable(f"mounting is not permitted here: {done.stderr.strip()}")
            stack.callback(subprocess.run, ["umount", "-l", path])
        yield paths


@pytest.fixture
def disks(mounts: list[Path]) -> Iterator[list[Path]]:
    """Three empty directories, each on a disk of its own."""
    paths = [mount / "node" for mount in mounts]
    for path in paths:
        path.mkdir()
    yield paths
    for path in paths:
        shutil.rmtree(path)


def leave_free(disk: Path, free_bytes: int) -> Path:
    """Fills a disk, and returns the file that does so."""
    with suppress(OSError), (disk / "filler").open("ab", buffering=0) as filler:
        filler.write(bytes(max(0, shutil.disk_usage(disk).free - free_bytes)))
    return disk / "filler"


def share(db, name):
    return next(share for share in db.methods.shares() if share.name == name)


def wal_bytes(disk: Path) -> int:
    return (disk / "data.db-wal").stat().st_size


@asynccontextmanager
async def reporting(disk: Path, **options: Any) -> AsyncIterator[tuple[Alone, list[DiskRoom | None]]]:
    """Opens a store without a node, and collects what it reports about its room."""
    db, rooms = Alone(disk / "data.db", **options), [None]
    db.methods.host = Host(set_disk_room=rooms.append)
    db.index = await db.methods.open()
    try:
        yield db, rooms
    finally:
        await db.methods.close()


async def until_paused(rooms: list[DiskRoom | None]) -> str:
    return (await until(lambda: rooms[-1], lambda room: room is not None and room.for_freeing == 0)).reason


def test_the_size_of_a_disk_does_not_depend_on_its_files(disks: list[Path]) -> None:
    path = disks[0] / "absent" / "data.db"
    assert (disk_size(path), disk_size(path, 2)) == (PLAN.total, PLAN.total // 2)
    leave_free(disks[0], MIB)
    assert disk_size(path) == PLAN.total


# ---- the write-ahead log -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{}, {"max_wal_bytes": 1 << 30}], ids=["default", "larger than the disk"])
async def test_a_long_read_is_ended_before_the_disk_fills(disks: list[Path], options: dict[str, int]) -> None:
    async with opened(disks[0] / "data.db", idle_timeout=3600, **options) as db:

        async def read(read_index: int | None) -> int:
            query = write_session_query(b"id", "SELECT count(*) FROM t", (), 3600, True, read_index, 0)
            return read_indexed_rows(await db.methods.query(query))[1]

        await db.run(CREATE, insert(MIB))
        if options:
            leave_free(disks[0], PLAN.reserve + 10 * MIB)
        read_index = await read(None)
        for _ in range(12 if options else 7):
            assert await db.run(REWRITE) == [[]]
            assert wal_bytes(disks[0]) <= (8 * MIB if options else PLAN.max_wal_bytes + 2 * MIB)
        with pytest.raises(Refused, match="snapshot is gone"):
            await read(read_index)
        wal = share(db, "wal")
        assert (wal.limit, wal.used) == (options.get("max_wal_bytes", PLAN.max_wal_bytes), wal_bytes(disks[0]))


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


# ---- pausing -----------------------------------------------------------------------------------------------------------


async def test_a_store_whose_wal_is_pinned_names_the_cause_until_the_reader_ends(
    tmp_path: Path, disks: list[Path]
) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0], max_wal_bytes=MIB // 2) as (db, rooms):
        await leader.run(CREATE)
        await db.replay(*leader.log)
        with closing(sqlite3.connect(db.path)) as other:
            other.executescript("BEGIN; SELECT count(*) FROM t")
            leave_free(disks[0], PLAN.reserve // 4 + 3 * MIB)
            await leader.run(insert(MIB))
            await db.replay(*leader.log[db.index :])
            await leader.run(REWRITE, REWRITE, REWRITE)
            applying = asyncio.create_task(db.replay(*leader.log[db.index :]))
            assert PINNED in await until_paused(rooms)
            leave_free(disks[0], 0)  # the checkpoint still has room for the new pages
            assert not applying.done()
        await until(lambda: wal_bytes(disks[0]) == 0 or applying.done())
        (disks[0] / "filler").unlink()
        await applying
        await until(lambda: rooms[-1] is None)
        assert db.rows() == leader.rows()


@pytest.mark.parametrize("size", [40_000, 6 * MIB], ids=["small", "with fragments"])
@pytest.mark.parametrize("restores", [False, True], ids=["applying", "restoring"])
async def test_a_store_on_a_full_disk_waits_for_room(
    tmp_path: Path, disks: list[Path], size: int, restores: bool
) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0]) as (db, rooms):
        await leader.run(CREATE)
        await db.replay(*leader.log)
        await leader.run(insert(size))
        filler = leave_free(disks[0], 0)
        work = db.methods.restore_chunks(await copied(leader)) if restores else db.replay(*leader.log[db.index :])
        waiting = asyncio.create_task(work)
        assert "free some" in await until_paused(rooms)  # small work notices that only when a write fails
        filler.unlink()
        await waiting
        await until(lambda: rooms[-1] is None)
        assert db.rows() == leader.rows()


async def test_the_wal_takes_over_the_space_of_the_fragments(tmp_path: Path, disks: list[Path]) -> None:
    async with opened(tmp_path / "data.db") as leader, reporting(disks[0]) as (db, rooms):
        await leader.run(CREATE, insert(10 * MIB))
        await leader.run(REWRITE)
        *earlier, last = leader.log
        await db.replay(*earlier)
        leave_free(disks[0], 6 * MIB)  # less than the write-ahead log needs
        await db.replay(last)
        assert rooms == [None] and await db.ask("SELECT max(data) FROM t") == await leader.ask(
            "SELECT max(data) FROM t"
        )


# ---- the reserve -------------------------------------------------------------------------------------------------------


async def test_requests_keep_the_reserve_and_deletes_may_use_half_of_it(disks: list[Path]) -> None:
    async with opened(disks[0] / "data.db") as db:
        await db.run(CREATE, insert(3 * MIB))
        await db.run("CREATE TABLE other AS SELECT 1")
        await db.restart()
        leave_free(disks[0], PLAN.reserve + 3 * MIB)
        sort = f"{NUMBERS.format(-1)} SELECT zeroblob(9000) FROM n ORDER BY -i"
        for outcome in await asyncio.gather(*(db.ask(sort) for _ in range(4)), return_exceptions=True):
            assert "would fill the node's disk" in str(outcome)
        for sql in (insert(2 * MIB), insert(1 << 40), f"INSERT INTO other {sort}"):
            (outcome,) = await db.run(sql)
            assert (
                isinstance(outcome, Refused) and outcome.committed is False and "free some disk space" in str(outcome)
            )
        assert share(db, "temporary_files").used == 0
        leave_free(disks[0], PLAN.reserve - MIB)
        assert "delete in smaller batches" in str(*await db.run("DELETE FROM t WHERE id % 2"))
        assert await db.run("DELETE FROM t WHERE id % 2 AND id < 1000", "DROP TABLE other") == [[], []]


# ---- VACUUM ------------------------------------------------------------------------------------------------------------


async def test_a_vacuum_that_cannot_fit_in_max_write_bytes_names_the_setting(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=MIB) as db:
        await db.run(CREATE, *[insert(MIB // 2)] * 3)
        (outcome,) = await db.run("VACUUM")
        assert f"exceeds max_write_bytes={MIB}" in str(outcome) and "max_write_bytes=2MiB" in str(outcome)
        assert isinstance(outcome, Refused) and outcome.committed is False and "split" not in str(outcome)
        # Only the size of the result counts.
        await db.run(*(f"DELETE FROM t WHERE id % 2 AND id / 512 = {part}" for part in range(3)))
        assert db.methods.state_size() > MIB
        assert await db.run("VACUUM") == [[]] and db.methods.state_size() < MIB


async def test_a_failed_vacuum_has_no_effect_and_later_writes_can_roll_back(tmp_path: Path) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=MIB) as db:
        # These rows leave half of each page empty, so the VACUUM starts.
        await db.run(CREATE, *[f"{NUMBERS.format(100)} INSERT INTO t SELECT NULL, randomblob(2100) FROM n"] * 3)
        assert "exceeds max_write_bytes" in str(*await db.run("VACUUM"))
        for _ in range(2):
            undone = ["SAVEPOINT a", "DELETE FROM t WHERE id < 200", "ROLLBACK TO a", "DELETE FROM t WHERE id > 200"]
            assert await db.run(undone) == [[]]
            assert await db.run("VACUUM") == [[]]
        assert (await db.ask("SELECT count(*) FROM t"), await db.ask("PRAGMA integrity_check")) == ([(200,)], [("ok",)])


async def test_a_vacuum_without_room_says_what_it_needs(disks: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_leader, "_VACUUM_WAIT_S", 0.0)
    async with opened(disks[0] / "data.db") as db:
        await db.run(CREATE, insert(2 * MIB))
        leave_free(disks[0], PLAN.reserve // 2 + MIB)
        assert "It needs up to 4.0 MiB" in str(*await db.run("VACUUM"))
