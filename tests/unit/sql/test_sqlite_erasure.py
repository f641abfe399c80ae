"""Deleted rows are erased from the database, and so from later backups."""

import inspect
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi._model.prepare import DiskRoom, PrepareBatch, Proposal
from raftify_ffi._model.store_interface import Host
from raftify_ffi._sql.commands import write_command
from raftify_ffi.kit import SqliteStore
from support.harness import one_node
from support.polling import TIMEOUT
from support.sql.store_driver import TIME, Alone, copied, opened

SECRET = "passport number"
CREATE = "CREATE TABLE t (id INTEGER PRIMARY KEY, note)"
#: Adds 200 kB, mostly in overflow pages.
FILL = f"INSERT INTO t (note) SELECT replace(hex(zeroblob(650)), '0', '{SECRET}') FROM json_each('{[0] * 10}')"


async def has_secret(db: Alone) -> bool:
    return SECRET.encode() in b"".join(await copied(db))


async def test_a_backup_lacks_deleted_and_overwritten_values(tmp_path: Path) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db")) as raft:
        db = SqliteStore.on(raft)
        small = f"INSERT INTO t (note) VALUES ('the {SECRET} of a person'), ('another')"
        await db.transaction([CREATE, "CREATE INDEX by_note ON t (note)", small, FILL], timeout=TIMEOUT)
        await raft.backup(tmp_path / "before")
        async with db.begin(timeout=TIMEOUT) as tx:
            await tx.execute("DELETE FROM t WHERE id IN (1, 3, 4)")
            await tx.execute("UPDATE t SET note = zeroblob(5000) WHERE id > 4")  # it reuses the freed pages
        await raft.backup(tmp_path / "after")
    assert [SECRET.encode() in (tmp_path / name).read_bytes() for name in ("before", "after")] == [True, False]


@pytest.mark.parametrize("sql", ["DROP TABLE t", "DELETE FROM t", "DELETE FROM t WHERE id > 0"])
async def test_erasing_does_not_count_against_max_write_bytes_and_adds_little_to_the_log(
    tmp_path: Path, sql: str
) -> None:
    async with opened(tmp_path / "data.db", max_write_bytes=400_000) as db, opened(tmp_path / "other.db") as follower:
        await db.run(CREATE, *[FILL] * 15)
        logged = len(db.log)
        assert await db.run(sql) == [[]]
        assert sum(map(len, db.log[logged:])) < 60_000
        await follower.replay(*db.log)
        assert not await has_secret(follower)


@pytest.mark.parametrize("sql", ["DROP TABLE t", "DELETE FROM t"])
async def test_erasing_again_after_a_rollback_does_not_count_either(tmp_path: Path, sql: str) -> None:
    async with one_node(tmp_path, SqliteStore(tmp_path / "data.db", max_write_bytes=6 << 20)) as raft:
        db = SqliteStore.on(raft)
        await db.execute(CREATE, timeout=TIMEOUT)
        for _ in range(4):
            await db.transaction([FILL] * 20, timeout=TIMEOUT)
        async with db.begin(timeout=TIMEOUT) as tx:
            for _ in range(3):
                for step in ("SAVEPOINT attempt", sql, "ROLLBACK TO attempt", "RELEASE attempt"):
                    await tx.execute(step, timeout=TIMEOUT)
            count = "SELECT count(*) FROM t WHERE instr(note, ?)"
            assert await tx.query(count, [SECRET], timeout=TIMEOUT) == [(800,)]
            await tx.execute(sql, timeout=TIMEOUT)
        assert await db.query("PRAGMA integrity_check", timeout=TIMEOUT) == [("ok",)]


async def test_a_short_disk_skips_the_erasure_with_a_warning_and_a_vacuum_completes_it(tmp_path: Path) -> None:
    db, warnings = Alone(tmp_path / "data.db"), list[str]()
    db.methods.host = Host(warn=warnings.append)
    await db.methods.open()
    try:
        await db.run(CREATE, *[FILL] * 5)
        proposals, disk = [Proposal(write_command([("DROP TABLE t", [()])]), None)], DiskRoom(0, 100_000, "short", 0)
        verdicts: Any = db.methods.prepare(
            PrepareBatch(proposals, TIME, db.version, db.format, True, 0, lambda: None, disk=disk)
        )
        await db.replay(*(await verdicts if inspect.isawaitable(verdicts) else verdicts))
        assert await db.ask("SELECT name FROM sqlite_master") == [] and await has_secret(db)
        await db.run("VACUUM")
        assert not await has_secret(db)
        assert len(warnings) == 1 and "VACUUM" in warnings[0]
    finally:
        await db.methods.close()
