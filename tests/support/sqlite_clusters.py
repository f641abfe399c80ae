"""Helpers for clusters of `SqliteStore`."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from raftify_ffi.kit import SqliteStore


def rows_of(path: Path) -> list[str]:
    """Returns what a file has, without the library's own table."""
    with closing(sqlite3.connect(path)) as db:
        return [line for line in db.iterdump() if "_raftify" not in line]


def pages_of(path: Path) -> str:
    """Returns a hash of a file's pages, without the header, which has fields that each node sets for itself."""
    copy = path.with_suffix(".copy")
    with closing(sqlite3.connect(path)) as db, closing(sqlite3.connect(copy)) as target:
        db.backup(target)
    data = copy.read_bytes()
    copy.unlink()
    return hashlib.sha256(data[100:]).hexdigest()


def stores(directory: Path) -> Callable[[int], SqliteStore]:
    return lambda node_id: SqliteStore(directory / f"{node_id}.db")
