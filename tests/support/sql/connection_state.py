"""Helpers that the `test_sqlite_connection_state.py` files share."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi._sql.commands import write_command
from raftify_ffi._sql.format import Action, read_answers, write_request
from support.sql.store_driver import Alone, opened

SCHEMA = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, v)",
    "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
    "CREATE TABLE child (id REFERENCES parent)",
    "CREATE TABLE seen (changes, row_id)",
    "CREATE VIEW state AS SELECT changes(), last_insert_rowid()",
]
WRITE = "INSERT INTO t (v) VALUES (1), (2), (3)"
RECORD = "INSERT INTO seen SELECT * FROM state"


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Alone]:
    async with opened(tmp_path / "leader.db") as alone:
        await alone.run(SCHEMA)
        yield alone


async def interactive(db: Alone, *calls: list[str]) -> list[Any]:
    """Runs calls in one transaction, and commits it. Returns the rows of each call's last statement, or its error."""
    id = b"%d" % db.index
    commands = [(Action.RUN, write_command((sql, [()]) for sql in call)) for call in calls]
    requests = [(Action.BEGIN, b""), *commands, (Action.COMMIT, b"")]
    found = [(await db.propose(write_request(id, at, *one)))[0] for at, one in enumerate(requests, start=1)]
    return [read_answers(one)[-1] if isinstance(one, bytes) else one for one in found[1:-1]]
