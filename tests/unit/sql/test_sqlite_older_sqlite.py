"""Logs of statements that an older SQLite wrote replay with the results that they had."""

import sqlite3
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest

from raftify_ffi._sql.legacy.writer import ResultDiffers
from support.compat.older_sqlite import CONTENTS, recorded
from support.sql.store_driver import Alone, opened

pytestmark = pytest.mark.usefixtures("sql_statements")

OLDEST = "3.40.1"
NUMBERS = "INSERT INTO t VALUES (round(2.675, 2), 0.1 + 0.2) RETURNING *"


def upgraded(path: Path, release: str = OLDEST) -> AbstractAsyncContextManager[Alone]:
    if sqlite3.sqlite_version_info <= tuple(map(int, release.split("."))):
        pytest.skip(f"this Python's SQLite is not newer than {release}")
    return opened(path, versions=[release, sqlite3.sqlite_version])


@pytest.mark.parametrize("release", [OLDEST, "3.46.1"])
async def test_a_log_replays_with_its_results_and_rows(tmp_path: Path, release: str) -> None:
    recording = recorded(release)
    async with upgraded(tmp_path / "data.db", release) as db:
        assert await db.replay(*recording.entries) == recording.results
        expected = [[row for row in rows if "sqlite_stat4" not in row] for rows in recording.contents]
        assert [await db.ask(sql) for sql in CONTENTS] == expected


async def test_other_rows_are_still_detected_in_an_entry_that_adds_a_column(tmp_path: Path) -> None:
    *earlier, alters, _ = recorded(OLDEST).entries
    async with upgraded(tmp_path / "data.db") as db:
        await db.replay(*earlier)
        await db.run("DELETE FROM items WHERE id = 3")
        (outcome,) = await db.replay(alters)
    assert isinstance(outcome, ResultDiffers)


async def test_the_results_of_a_leader_that_already_used_the_newer_sqlite_are_accepted(tmp_path: Path) -> None:
    async with opened(tmp_path / "leader.db") as leader, upgraded(tmp_path / "follower.db") as follower:
        for sql in ("CREATE TABLE t (rounded, written TEXT)", *[NUMBERS] * 4):
            await leader.run(sql)
            (outcome,) = await follower.replay(leader.log[-1])
            assert isinstance(outcome, bytes)
        assert follower.rows() == leader.rows()


@pytest.mark.parametrize("format", [1, 2])
async def test_numbers_follow_the_sqlite_of_the_active_version(tmp_path: Path, format: int) -> None:
    plain = sqlite3.connect(":memory:")
    current = plain.execute("SELECT round(2.675, 2), CAST(0.1 + 0.2 AS TEXT)").fetchall()
    plain.close()

    async with upgraded(tmp_path / "data.db") as db:
        db.format = format
        await db.run("CREATE TABLE t (rounded, written TEXT)", "ANALYZE")
        assert [await db.run(NUMBERS) for _ in range(3)] == [[[(2.68, "0.3")]]] * 3
        assert not await db.ask("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_stat4'")
        db.version += 1
        assert await db.run(NUMBERS) == [current]
