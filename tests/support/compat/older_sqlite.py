"""Records a log of statements with this process's SQLite: `python -m support.compat.older_sqlite`, in `tests`."""

import asyncio
import sqlite3
import tempfile
from pathlib import Path
from unittest import mock

import msgspec

from raftify_ffi._sql.commands import write_command
from raftify_ffi._sql.node_store import SqlNodeStore
from support.locations import DATA
from support.sql.store_driver import opened

DIRECTORY = DATA / "older_sqlite"
WRITES = [
    ["CREATE TABLE items (id INTEGER PRIMARY KEY, price REAL, label TEXT)", "CREATE TABLE typed (id INTEGER) STRICT"],
    ["CREATE INDEX by_cents ON items (round(price, 2))"],
    ["INSERT INTO items (price) VALUES (2.675), (1.005), (0.1 + 0.2)", "INSERT INTO typed VALUES (1)"],
    ["UPDATE items SET label = price"],
    ["UPDATE items SET price = round(price, 2) WHERE id = 1"],
    ["UPDATE items SET price = round(price, '2') WHERE id > 1 RETURNING price, price / 3 || ''"],
    ["ALTER TABLE items ADD COLUMN stock DEFAULT 1 CHECK (stock > 0)"],
    ["ALTER TABLE typed ADD COLUMN plain INTEGER DEFAULT (CAST(1 AS INTEGER)) NOT NULL"],
    [
        "ALTER TABLE items ADD COLUMN note",
        "alter table items add twice as (id * 2) not null",
        "ALTER TABLE items ADD COLUMN known AS (note NOT NULL)",
        "ALTER TABLE typed ADD COLUMN other TEXT",
        "ALTER TABLE typed ADD COLUMN checked INTEGER CHECK (checked > 0)",
        "ALTER TABLE typed RENAME COLUMN other TO renamed",
        "SELECT count(*) FROM items",
    ],
    ["ANALYZE"],
]


class Recording(msgspec.Struct):
    entries: list[bytes]
    results: list[bytes]
    #: The rows of `CONTENTS`.
    contents: list[list[tuple[int | float | str | None, ...]]]


CONTENTS = ("SELECT * FROM items", "SELECT * FROM typed", "SELECT name, sql FROM sqlite_master ORDER BY name")


async def record(path: Path) -> Recording:
    async with opened(path) as db:
        results = []
        for statements in WRITES:
            results += await db.propose(write_command((sql, [()]) for sql in statements))
        assert all(isinstance(result, bytes) for result in results), results
        return Recording(db.log, results, [await db.ask(sql) for sql in CONTENTS])


def recorded(release: str) -> Recording:
    return msgspec.json.decode((DIRECTORY / f"{release}.json").read_bytes(), type=Recording)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, mock.patch.object(SqlNodeStore, "_request_pages"):
        recording = asyncio.run(record(Path(directory, "data.db")))
    DIRECTORY.mkdir(exist_ok=True)
    (DIRECTORY / f"{sqlite3.sqlite_version}.json").write_bytes(msgspec.json.encode(recording) + b"\n")
