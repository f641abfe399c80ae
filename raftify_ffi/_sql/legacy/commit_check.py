"""Finds out whether the open transaction could commit, without committing it.

SQLite checks deferred foreign keys and flushes virtual tables only in `COMMIT`, and `sqlite3` has no other access to
that check. So the transaction also includes an empty database on which another connection holds a read lock. `COMMIT`
then does its checks, fails with "database is locked" before it commits anything, and leaves the transaction open.
"""

import sqlite3
from pathlib import Path
from typing import Final

from ..._apply.faults import LocalFault
from ..format import OWN_TABLE
from ..node.files import closing_on_error
from .file import BUSY_TIMEOUT_PRAGMA, connect, create_private, remove

CHECK_SCHEMA: Final = "raftify_commit_check"


class CommitCheck:
    """The check for one write connection."""

    def __init__(self, db: sqlite3.Connection, database: Path) -> None:
        self._db = db
        self._path = database.with_name(f"{database.name}-check")
        self._blocker: sqlite3.Connection | None = None

    def run(self) -> None:
        """Raises the error that `COMMIT` would raise."""
        db = self._db
        if self._blocker is None:
            remove(self._path)
            create_private(self._path)
            with closing_on_error(connect(self._path)) as blocker:
                blocker.executescript("PRAGMA synchronous = OFF; PRAGMA user_version = 1")
                db.execute(f"ATTACH ? AS {CHECK_SCHEMA}", (str(self._path),))
            self._blocker = blocker
        if not self._blocker.in_transaction:
            self._blocker.execute("BEGIN")
        self._blocker.execute("PRAGMA user_version").fetchall()
        db.execute(f"PRAGMA {CHECK_SCHEMA}.incremental_vacuum").fetchall()  # takes a write lock, and changes nothing
        db.execute("PRAGMA busy_timeout = 0")
        try:
            db.execute("COMMIT")
        except sqlite3.OperationalError as error:
            if str(error) != "database is locked":
                raise
        else:
            db.execute(f"DELETE FROM {OWN_TABLE}")  # the next start rebuilds the file
            raise LocalFault("SQLite committed a write that is not in the log; restart the node to rebuild its file")
        finally:
            db.execute(BUSY_TIMEOUT_PRAGMA)

    def allow_commit(self) -> None:
        """Releases the read lock, so that the next `COMMIT` succeeds."""
        if self._blocker is not None and self._blocker.in_transaction:
            self._blocker.execute("ROLLBACK")

    def close(self) -> None:
        if self._blocker is not None:
            self._blocker.close()
            self._blocker = None
            remove(self._path)
