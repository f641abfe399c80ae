"""One node's SQLite file and its write connection.

Invariants:
- The table `_raftify` holds the index of the last command applied to the file. It is updated in the same transaction as
  the command, so a restart resumes after that index.
- A transaction is always open while the node runs. Other processes can therefore read the file at any time, but cannot
  write to it.
- If another process writes to it anyway, the node stops, and rebuilds the file at its next start.
"""

import contextlib
import os
import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..._apply.faults import is_node_fault
from ..._errors import DirectoryInUse, StorageError, WrongDirectory
from ..format import OWN_TABLE
from ..node.files import closing_on_error

#: How many seconds to wait for a locked file at startup, when a killed process may not have exited yet.
_OPEN_TIMEOUT_S: Final = 10.0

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
BUSY_TIMEOUT_PRAGMA: Final = "PRAGMA busy_timeout = 1000"

PAGE_BYTES: Final = 4096
#: SQLite's result codes for a corrupt file, and for an inconsistent virtual table.
_CORRUPT, _CORRUPT_VTAB = 11, 267

_CREATE_TABLE: Final = (
    f"CREATE TABLE {OWN_TABLE} (id INTEGER PRIMARY KEY, applied INTEGER, version INTEGER, sqlite TEXT)"
)
_RECORD_INDEX: Final = f"REPLACE INTO {OWN_TABLE} VALUES (0, ?, ?, ?)"


def connect(path: Path, timeout: float = _OPEN_TIMEOUT_S) -> sqlite3.Connection:
    """Opens a connection that never begins or commits a transaction implicitly."""
    db = sqlite3.connect(path, timeout=timeout, isolation_level=None, check_same_thread=False, cached_statements=512)
    # On macOS, a plain fsync leaves the data in the drive's cache.
    db.executescript("PRAGMA fullfsync = ON; PRAGMA checkpoint_fullfsync = ON")
    return db


def says_damaged(error: Exception) -> bool:
    """Returns whether SQLite has reported corruption."""
    code = getattr(error, "sqlite_errorcode", None)
    return code & 0xFF == _CORRUPT if code is not None else str(error).startswith("database disk image is malformed")


def is_local_damage(db: sqlite3.Connection, error: Exception) -> bool:
    """Returns whether reported corruption is real. SQLite also reports it if a full-text index does not match its
    rows."""
    return getattr(error, "sqlite_errorcode", None) != _CORRUPT_VTAB and bool(page_damage(db))


def page_damage(db: sqlite3.Connection) -> str:
    """Describes damage to the pages of a database, or returns an empty string. SQLite checks those first. It then
    evaluates generated columns and defaults, where valid SQL can cause errors."""
    try:
        (found,) = db.execute("PRAGMA main.quick_check(1)").fetchall()[0]
    except sqlite3.DatabaseError as error:
        if says_damaged(error):
            return "" if getattr(error, "sqlite_errorcode", None) == _CORRUPT_VTAB else str(error)
        if is_node_fault(error):
            raise
        return ""
    return found if found.startswith(("*** in database", "database disk image")) else ""


def used_bytes(db: sqlite3.Connection) -> int:
    """Returns the size of the pages that are in use."""
    ((pages,),), ((free,),) = db.execute("PRAGMA page_count"), db.execute("PRAGMA freelist_count")
    return int(pages - free) * PAGE_BYTES


def create_private(path: Path) -> None:
    """Creates an empty file that only its owner can access, unless the file exists. SQLite gives the write-ahead
    log and the shared-memory file the permissions of the database."""
    # An existing file is never opened: closing it would release this process's SQLite locks.
    with contextlib.suppress(FileExistsError):
        os.close(os.open(os.path.realpath(path), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


class DatabaseFile:
    """The database file, which stays open while its node runs."""

    def __init__(self, path: Path, sqlite: str, versions: dict[int, str], can_switch: bool = False) -> None:
        """`sqlite` is this process's SQLite version. `versions` maps each store version that it supports to an SQLite
        version. With `can_switch`, the file may be from another one: the node then applies no commands until it has
        switched to pages (S35, switch)."""
        self.path = path
        #: The index of the last command that is in the file.
        self.applied = 0
        #: The data has not changed since this index. It is raised before a change becomes visible to readers.
        self.changed_at = 0
        #: The version of the store in which that command was applied.
        self.version = max(versions)
        self._versions, self._can_switch = dict(versions), can_switch
        #: SQLite's `data_version`, which changes when another connection writes to the file.
        self._data_version = 0
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            create_private(path)
            self.db = connect(path)
        except (OSError, sqlite3.Error) as error:
            raise StorageError(f"{path}: {error}; choose a file in a writable directory", path=str(path)) from None
        with closing_on_error(self.db):
            self._open(sqlite)

    def _open(self, sqlite: str) -> None:
        db, path = self.db, self.path
        try:
            db.execute("PRAGMA encoding = 'UTF-8'")
            db.execute("PRAGMA page_size = 4096")
            (mode,) = db.execute("PRAGMA journal_mode = WAL").fetchone()
            for setting in _SETTINGS:
                db.execute(setting).fetchall()
            db.execute("BEGIN IMMEDIATE")
            self._read_or_create_own_table(sqlite)
            db.execute("COMMIT")
            db.execute(BUSY_TIMEOUT_PRAGMA)
            self._data_version = self._read_data_version()
            self.begin()
        except sqlite3.OperationalError as error:
            if "locked" not in str(error):
                raise StorageError(f"{path}: {error}", path=str(path)) from error
            raise DirectoryInUse(
                f"{path}: another program writes to this file; give each node its own file, which others may only read",
                path=str(path),
            ) from None
        except sqlite3.DatabaseError as error:
            raise StorageError(
                f"{path}: {error}; move the file away and restart the node, which rebuilds it", path=str(path)
            ) from error
        if mode != "wal":
            raise StorageError(
                f"{path}: SQLite cannot keep a write-ahead log here (journal_mode is {mode}); choose a file on a local disk",
                path=str(path),
            )

    def _read_or_create_own_table(self, sqlite: str) -> None:
        """Reads the file's applied index, or initializes a new file."""
        db = self.db
        tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master")]
        if OWN_TABLE not in tables:
            if tables:
                raise WrongDirectory(
                    f"{self.path} already has tables ({tables[0]}) that the other nodes would not have; start with a "
                    "new file, and import this one",
                    path=str(self.path),
                )
            db.execute(_CREATE_TABLE)
            return
        row = db.execute(f"SELECT applied, version, sqlite FROM {OWN_TABLE}").fetchone()
        if row is None:
            if len(tables) > 1:
                self._empty()
            return
        self.applied, self.version, written = row
        self.changed_at = self.applied
        if self._can_switch:
            self._versions[self.version] = written
        elif self._versions.get(self.version) != written:
            raise WrongDirectory(
                f"{self.path} was written by SQLite {written}, and this program has SQLite {sqlite}. To upgrade SQLite, "
                f'list both versions on every node: SqliteStore(…, versions=["{written}", "{sqlite}"]), the oldest first',
                path=str(self.path),
            )

    def _empty(self) -> None:
        """Empties a file that another process has modified. The node then rebuilds it."""
        db = self.db
        db.execute("ROLLBACK")
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as new:
            new.execute("PRAGMA page_size = 4096")
            new.execute(_CREATE_TABLE)
            new.backup(db)
        db.execute("BEGIN IMMEDIATE")

    def sqlite_of(self, version: int) -> str:
        """Returns the release of SQLite that a version of the store stands for."""
        return self._versions.get(version, sqlite3.sqlite_version)

    def reconnect(self) -> None:
        """Replaces the connection with a new one. The open transaction must have changed nothing."""
        with closing_on_error(connect(self.path)) as db:
            for setting in (BUSY_TIMEOUT_PRAGMA, *_SETTINGS):
                db.execute(setting).fetchall()
            # Read while the old connection holds the write lock, so that no write by another program goes unnoticed.
            self.begin()
            (data_version,) = db.execute("PRAGMA data_version").fetchone()
            self.db.execute("ROLLBACK")  # close() keeps the lock for as long as a cursor is referenced
        self.db.close()
        self.db, self._data_version = db, data_version
        self.begin()

    def set_foreign_keys(self, enforced: bool) -> None:
        """SQLite changes this only between transactions. The open one must have changed nothing."""
        self._end_transaction()
        self.db.execute(f"PRAGMA foreign_keys = {enforced:d}")
        self.begin()

    def truncate_log(self) -> bool:
        """Frees the disk space of the write-ahead log. Returns False if someone is reading. Blocks on disk I/O."""
        is_busy = False
        self._end_transaction()
        self.db.execute("PRAGMA busy_timeout = 0")
        with contextlib.suppress(sqlite3.Error):  # the next command reports a full or failing disk
            ((is_busy, _, _),) = self.db.execute("PRAGMA main.wal_checkpoint(TRUNCATE)").fetchall()
        self.db.execute(BUSY_TIMEOUT_PRAGMA)
        self._keep_write_lock()
        return not is_busy

    # ---- transactions ------------------------------------------------------------------------------------------------

    def _read_data_version(self) -> int:
        return int(self.db.execute("PRAGMA data_version").fetchone()[0])

    def begin(self) -> None:
        """Begins a transaction, if none is open."""
        if self.db.in_transaction:
            return
        self.db.execute("BEGIN IMMEDIATE")
        if self._read_data_version() != self._data_version:
            self.db.execute(f"DELETE FROM {OWN_TABLE}")
            self.db.execute("COMMIT")
            raise WrongDirectory(
                f"{self.path}: another program has written to this file, so it may differ from the other nodes' files; "
                "restart the node, which rebuilds the file",
                path=str(self.path),
            )

    def record_index(self, index: int, version: int) -> None:
        """Records the applied index in the open transaction. This also resets the connection's last row id to 0 and its
        number of changes to 1, so it runs before every command that can read them."""
        self.db.execute(_RECORD_INDEX, (index, version, self._versions[version]))

    def set_last_row_id(self, row_id: int) -> None:
        """Sets the connection's `last_insert_rowid()` to a value other than 0."""
        self.db.execute(f"INSERT INTO {OWN_TABLE} (id) VALUES (?)", (row_id,))
        self.db.execute(f"DELETE FROM {OWN_TABLE} WHERE id = ?", (row_id,))

    def set_changes(self, count: int) -> None:
        """Sets the connection's `changes()`, by updating the row that `record_index` wrote that many times."""
        self.db.execute(
            f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) INSERT INTO {OWN_TABLE} (id) "
            "SELECT 0 FROM n WHERE 1 ON CONFLICT (id) DO UPDATE SET applied = applied",
            (count,),
        )

    def commit(self, index: int, version: int) -> None:
        """Commits the open transaction, in which everything up to this index was applied."""
        self.changed_at = index
        self._commit(index, version)

    def _commit(self, index: int, version: int) -> None:
        self.record_index(index, version)
        self.db.execute("COMMIT")
        self.applied, self.version = index, version
        self._keep_write_lock()

    def roll_back(self) -> None:
        self._end_transaction()
        self._keep_write_lock()

    def _end_transaction(self) -> None:
        if self.db.in_transaction:
            self.db.execute("ROLLBACK")

    def _keep_write_lock(self) -> None:
        try:
            self.begin()
        except sqlite3.Error, WrongDirectory:
            pass  # the next command reports the error

    @contextlib.contextmanager
    def released(self) -> Iterator[None]:
        """Ends the open transaction, which must have no changes, while a block writes to the file by other means."""
        self._end_transaction()
        self.changed_at = sys.maxsize
        yield
        self._data_version = self._read_data_version()
        self.begin()

    def read_applied_index(self) -> None:
        """Reads the applied index after the file's contents were replaced. A file without any commit has none."""
        row = self.db.execute(f"SELECT applied, version, sqlite FROM {OWN_TABLE}").fetchone()
        self.applied, self.version = row[:2] if row else (0, self.version)
        if row and self._can_switch:
            self._versions[self.version] = row[2]
        self.changed_at = self.applied

    def reached(self, index: int) -> None:
        """Records that the store has applied everything up to this index. The last entries may have been rejected
        commands, or not commands at all."""
        if index > self.applied:
            self.begin()
            self._commit(index, self.version)

    def close(self) -> None:
        self.db.close()


def remove(path: Path) -> None:
    """Removes a database and its auxiliary files."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{path}{suffix}")
