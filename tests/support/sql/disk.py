"""Helpers that the `test_sqlite_disk.py` files share."""

from pathlib import Path

NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
CREATE = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)"
REWRITE = "UPDATE t SET data = randomblob(900)"


def insert(size_bytes: int) -> str:
    """Four of these rows fill a page."""
    return f"{NUMBERS.format(size_bytes // 1024)} INSERT INTO t SELECT NULL, randomblob(900) FROM n"


def share(db, name):
    return next(share for share in db.methods.shares() if share.name == name)


def wal_bytes(disk: Path) -> int:
    return (disk / "data.db-wal").stat().st_size
