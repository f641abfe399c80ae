"""Helpers for tests that use DB-API connections."""

import sqlite3
from typing import Any

from raftify_ffi import dbapi
from support.polling import TIMEOUT


def drop_all(addr: str) -> None:
    """Empties the database."""
    db = dbapi.connect(f"raftify://{addr}", timeout=TIMEOUT)
    objects = "SELECT type, name FROM sqlite_master WHERE type IN ('table', 'view') ORDER BY rootpage != 0"
    db.execute("BEGIN")
    for kind, name in db.execute(objects).fetchall():
        if not name.startswith(("sqlite_", "_raftify")):
            db.execute('DROP {} IF EXISTS "{}"'.format(kind, name.replace('"', '""')))
    db.execute("PRAGMA user_version = 0")
    db.commit()
    db.close()


def set_isolation_level(db: Any, level: object) -> None:
    """Sets the level of a connection of either module.

    `sqlite3` keeps the new level if the commit fails. This restores the previous one.
    """
    previous = db.isolation_level
    try:
        db.isolation_level = level
    except sqlite3.DatabaseError:
        # Setting an unchanged None would try to commit again.
        if isinstance(db, sqlite3.Connection) and db.isolation_level != previous:
            db.isolation_level = previous
        raise
