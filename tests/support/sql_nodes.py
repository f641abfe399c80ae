"""Runs nodes of `raftify_cli serve --sql`."""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from processes import Process, free_ports

from raftify_ffi import dbapi

CLI = [sys.executable, "-m", "raftify_ffi.cli"]


def node(
    directory: Path, node_id: int, addrs: Sequence[str], *options: str, environment: Mapping[str, str] | None = None
) -> Process:
    peers = ",".join(f"{number}={addr}" for number, addr in enumerate(addrs, start=1))
    return Process([*CLI, "serve", "--sql", "--id", str(node_id), "--peers", peers, *options], directory, environment)


@contextmanager
def serve(directory: Path) -> Iterator[str]:
    """Runs a cluster of one node, and yields its address."""
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    with node(directory, 1, [addr]):
        dbapi.connect(f"raftify://{addr}", timeout=60).close()
        yield addr


def drop_all(addr: str) -> None:
    """Empties the database."""
    db = dbapi.connect(f"raftify://{addr}", timeout=60)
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

    From Python 3.11 on, `sqlite3` keeps the new level if the commit fails. This restores the previous one.
    """
    previous = db.isolation_level
    try:
        db.isolation_level = level
    except sqlite3.DatabaseError:
        # Setting an unchanged None would try to commit again.
        if isinstance(db, sqlite3.Connection) and db.isolation_level != previous:
            db.isolation_level = previous
        raise
