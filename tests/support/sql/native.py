"""Helpers that the `test_sqlite_native.py` files share."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from support.sql.native_sql import NativeSql, native_sql

SEEDS = range(3)
SCHEMA = (
    "CREATE TABLE a (id INTEGER PRIMARY KEY, v UNIQUE, w)",
    "CREATE TABLE b (id INTEGER PRIMARY KEY AUTOINCREMENT, v CHECK (v IS NOT 3), w REFERENCES a ON DELETE CASCADE)",
    "CREATE TABLE c (id PRIMARY KEY, v NOT NULL, w REFERENCES a DEFERRABLE INITIALLY DEFERRED) WITHOUT ROWID",
    "CREATE TABLE log (v, w)",
    "CREATE VIRTUAL TABLE words USING fts5 (v)",
)


@pytest.fixture
def db(tmp_path: Path) -> Iterator[NativeSql]:
    with native_sql(tmp_path) as opened:
        yield opened
