"""One node's SQLite file and its write connection.

Invariants:
- The table `_raftify` holds the index of the last command applied to the file. It is updated in the same transaction as
  the command, so a restart resumes after that index.
- A transaction is always open while the node runs. Other processes can therefore read the file at any time, but cannot
  write to it.
- If another process writes to it anyway, the node stops, and rebuilds the file at its next start.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..._errors import DirectoryInUse, StorageError, WrongDirectory
from .rules import PLACE

#: How many seconds to wait for a locked file at startup, when a killed process may not have exited yet.
_PATIENCE: Final = 10.0

#: Pins the settings that commands depend on, regardless of the defaults of this SQLite build.
_SETTINGS: Final = (
    "PRAGMA foreign_keys = ON",
    "PRAGMA recursive_triggers = OFF",
    "PRAGMA case_sensitive_like = OFF",
    # A power loss may lose the last transactions, but they are replayed from the Raft log.
    "PRAGMA synchronous = NORMAL",
    # `checkpoints.py` runs checkpoints off the event loop.
    "PRAGMA wal_autocheckpoint = 0",
    "PRAGMA journal_size_limit = 67108864",
)
_BUSY_TIMEOUT: Final = "PRAGMA busy_timeout = 1000"

_PLACE: Final = f"REPLACE INTO {PLACE} VALUES (0, ?, ?, ?)"


def connect(path: Path, timeout: float = _PATIENCE) -> sqlite3.Connection:
    """Opens a connection that never begins or commits a transaction implicitly."""
    return sqlite3.connect(path, timeout=timeout, isolation_level=None, check_same_thread=False)


def create_private(path: Path) -> None:
    """Creates an empty file that only its owner can access, unless the file exists. SQLite gives the write-ahead
    log and the shared-memory file the permissions of the database."""
    # An existing file is never opened: closing it would release this process's SQLite locks.
    with contextlib.suppress(FileExistsError):
        os.close(os.open(os.path.realpath(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


class DatabaseFile:
    """The database file, which stays open while its node runs."""

    def __init__(self, path: Path, sqlite: str, versions: dict[int, str]) -> None:
        """`sqlite` is this process's SQLite version. `versions` maps each store version that it supports to an SQLite
        version."""
        self.path = path
        #: The index of the last command that is in the file.
        self.applied = 0
        #: The version of the store in which that command was applied.
        self.version = max(versions)
        self._versions = versions
        #: SQLite's `data_version`, which changes when another connection writes to the file.
        self._content = 0
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            create_private(path)
            self.db = connect(path)
        except (OSError, sqlite3.Error) as error:
            raise StorageError(
                f"{path}: {error}; give a file in a directory that can be written", path=str(path)
            ) from None
        try:
            self._open(sqlite)
        except BaseException:
            self.db.close()
            raise

    def _open(self, sqlite: str) -> None:
        db, path = self.db, self.path
        try:
            db.execute("PRAGMA encoding = 'UTF-8'")
            db.execute("PRAGMA page_size = 4096")
            (mode,) = db.execute("PRAGMA journal_mode = WAL").fetchone()
            for setting in _SETTINGS:
                db.execute(setting).fetchall()
            db.execute("BEGIN IMMEDIATE")
            self._find_place(sqlite)
            db.execute("COMMIT")
            db.execute(_BUSY_TIMEOUT)
            self._content = self._content_number()
            self.begin()
        except sqlite3.OperationalError as error:
            if "locked" not in str(error):
                raise StorageError(f"{path}: {error}", path=str(path)) from error
            raise DirectoryInUse(
                f"{path}: another program writes to this file; each node needs one of its own, and other programs may read it",
                path=str(path),
            ) from None
        except sqlite3.DatabaseError as error:
            raise StorageError(
                f"{path}: {error}; move the file away and start the node again: it fills a new one", path=str(path)
            ) from error
        if mode != "wal":
            raise StorageError(
                f"{path}: SQLite cannot keep a write-ahead log here (it says {mode}); give a file on a disk of this machine",
                path=str(path),
            )

    def _find_place(self, sqlite: str) -> None:
        """Reads the file's applied index, or initializes a new file."""
        db = self.db
        tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master")]
        if PLACE not in tables:
            if tables:
                raise WrongDirectory(
                    f"{self.path} has tables of its own ({tables[0]}), and the other nodes would not have them; give a new file, and put the "
                    "rows into it by execute(…)",
                    path=str(self.path),
                )
            db.execute(f"CREATE TABLE {PLACE} (id INTEGER PRIMARY KEY, applied INTEGER, version INTEGER, sqlite TEXT)")
            return
        row = db.execute(f"SELECT applied, version, sqlite FROM {PLACE}").fetchone()
        if row is None:
            if len(tables) > 1:
                self._empty()
            return
        self.applied, self.version, written = row
        if self._versions.get(self.version) != written:
            raise WrongDirectory(
                f"{self.path} was written by SQLite {written}, and this program has SQLite {sqlite}. Other results could differ between "
                f'nodes, so say it on all of them: SqliteStore(…, versions=["{written}", "{sqlite}"]), the oldest first',
                path=str(self.path),
            )

    def _empty(self) -> None:
        """Empties a file that another process has modified. The node then rebuilds it."""
        db = self.db
        db.execute("ROLLBACK")
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as new:
            new.execute("PRAGMA page_size = 4096")
            new.execute(f"CREATE TABLE {PLACE} (id INTEGER PRIMARY KEY, applied INTEGER, version INTEGER, sqlite TEXT)")
            new.backup(db)
        db.execute("BEGIN IMMEDIATE")

    def switch_to(self, db: sqlite3.Connection) -> None:
        """Replaces the connection with a new one to the same file. The open transaction must have changed
        nothing."""
        for setting in (_BUSY_TIMEOUT, *_SETTINGS):
            db.execute(setting).fetchall()
        # Read while the old connection holds the write lock, so that no write by another program goes unnoticed.
        self.begin()
        (content,) = db.execute("PRAGMA data_version").fetchone()
        self.db.execute("ROLLBACK")  # close() keeps the lock for as long as a cursor is referenced
        self.db.close()
        self.db, self._content = db, content

    # ---- transactions ------------------------------------------------------------------------------------------------

    def _content_number(self) -> int:
        return int(self.db.execute("PRAGMA data_version").fetchone()[0])

    def begin(self) -> None:
        """Begins a transaction, if none is open."""
        if self.db.in_transaction:
            return
        self.db.execute("BEGIN IMMEDIATE")
        if self._content_number() != self._content:
            self.db.execute(f"DELETE FROM {PLACE}")
            self.db.execute("COMMIT")
            raise WrongDirectory(
                f"{self.path}: another program has written to this file, so it may differ from those of the other nodes; start the node again, "
                "and it fills the file anew",
                path=str(self.path),
            )

    def place(self, index: int, version: int) -> None:
        """Records the applied index in the open transaction. This also resets the connection's last row id to 0 and its
        number of changes to 1, so it runs before every command that can read them."""
        self.db.execute(_PLACE, (index, version, self._versions[version]))

    def commit(self, index: int, version: int) -> None:
        """Commits the open transaction, in which everything up to this index was applied."""
        self.place(index, version)
        self.db.execute("COMMIT")
        self.applied, self.version = index, version
        self._go_on()

    def roll_back(self) -> None:
        if self.db.in_transaction:
            self.db.execute("ROLLBACK")
        self._go_on()

    def _go_on(self) -> None:
        # If this fails, the next command reports the error.
        with contextlib.suppress(sqlite3.Error, WrongDirectory):
            self.begin()

    @contextlib.contextmanager
    def released(self) -> Iterator[None]:
        """Ends the open transaction, which must have no changes, while a block writes to the file by other means."""
        if self.db.in_transaction:
            self.db.execute("ROLLBACK")
        yield
        self._content = self._content_number()
        self.begin()

    def read_place(self) -> None:
        """Reads the applied index after the file's contents were replaced."""
        self.applied, self.version = self.db.execute(f"SELECT applied, version FROM {PLACE}").fetchone()

    def reached(self, index: int) -> None:
        """Records that the store has applied everything up to this index. The last entries may have been rejected
        commands, or not commands at all."""
        if index > self.applied:
            self.begin()
            self.commit(index, self.version)

    def close(self) -> None:
        self.db.close()


def remove(path: Path) -> None:
    """Removes a database and its auxiliary files."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{path}{suffix}")
