"""The bundled SQLite: a node's database, its write connection and its read connections.

Every method runs on the calling thread and releases the GIL. A connection serves one call at a time, except for
`interrupt`. Commands and answers are encoded as in `format.py`.

SQL that fails raises `Refused`, with the class and message that the `sqlite3` module would give. Its `data` has
`sqlite_errorcode` and `sqlite_errorname` if SQLite reported the error. For a write, it also has `in_transaction`, and
the position of the `statement` if one was running.
"""

import contextlib
import os
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec

from ...._errors import Closed
from ...._util.threads import start_daemon
from ...commands import write_statement
from ...format import BATCH_BYTES, Counters, FileDescription, Parameters, Rows, read_answers, read_rows
from ..limits import WriteLimits
from .functions import UserFunctions
from .library import call

Mode = Literal["empty", "statements", "pages"]

PAGE_BYTES: Final = 4096
_READER_POLL_INTERVAL_S: Final = 0.02


class Commit(NamedTuple):
    """A transaction that has been committed to the overlay, or a further part of it."""

    #: The bytes to log.
    entry: bytes
    #: Whether `Writer.next_entry` has more.
    is_fragment: bool
    changed_pages: bool
    #: How many of the pages that the transaction has freed keep their contents, because the disks are short.
    unerased_pages: int = 0


class Applied(NamedTuple):
    """The outcome of a batch of entries."""

    #: The result of each entry. It is empty for a fragment and for an empty command.
    results: list[bytes]
    #: The written tables, in lower case. None if the schema has changed.
    tables: list[str] | None
    #: The size of the pages that are in use.
    used_bytes: int
    #: The index of the last entry that changed a page, or 0.
    changed_at: int


class Status(NamedTuple):
    """The committed state."""

    applied: int
    checksum: int
    page_count: int
    used_bytes: int


class DiskUsage(NamedTuple):
    """How a database uses its disk."""

    file_bytes: int
    wal_bytes: int
    temporary_bytes: int
    #: The room for growth and for freeing, if the database has a disk of its own, and if it shares that of the log.
    own_room: list[int]
    shared_room: list[int]
    is_wal_too_large: bool
    #: Whether a reader that `empty_wal` could not end keeps it so large.
    is_wal_pinned: bool
    #: Whether a restore or a large transaction waits for disk space halfway.
    is_waiting: bool


def file_mode(path: Path) -> Mode:
    """Returns the mode of a file that no node of this process has open."""
    mode: Mode = call("file_mode", os.fsencode(path))
    return mode


def snapshot_mode(head: bytes) -> Mode:
    """Returns the mode of a snapshot, given at least its first 100 bytes."""
    mode: Mode = call("snapshot_mode", head)
    return mode


def snapshot_checksum(first_page: bytes) -> bytes | None:
    """Returns the checksum that the next log entry builds on, or None unless the snapshot is in page mode."""
    checksum: bytes | None = call("snapshot_checksum", first_page)
    return checksum


def export(chunks: Iterable[bytes], path: Path) -> None:
    """Writes a snapshot of either mode to a new file that `sqlite3` can open."""
    _copy(chunks, call("export", os.fsencode(path)))


def open_local_reader(file: FileDescription) -> int:
    """Opens a node's file from any process, and returns the id for a `Reader`. It belongs to no memory pool."""
    limits = file.max_write_memory, file.max_write_bytes, file.max_value_bytes, file.reserve_bytes
    id: int = call("local_reader", file.path, file.device, file.inode, *limits)
    return id


def _copy(chunks: Iterable[bytes], target: int) -> None:
    try:
        for chunk in chunks:
            call("write", target, chunk)
        call("finish", target)
    finally:
        call("close", target)


class Database:
    """A node's committed file. Opening it checks all pages. A statement-based file supports only `adopt` and `restore`.

    Large transactions are split into entries of about `fragment_bytes`. A write is refused if its answers would make
    an entry exceed `max_entry_bytes`. Queries and writes leave `reserve_bytes` of the disk free.

    Raises:
        DirectoryInUse: Another node has the file open.
        WrongDirectory: The file belongs to another application.
    """

    def __init__(
        self,
        path: Path,
        limits: WriteLimits,
        fragment_bytes: int = 1 << 20,
        max_entry_bytes: int = 1 << 30,
        reserve_bytes: int = 0,
    ) -> None:
        sizes = [limits.max_write_memory, limits.max_write_bytes, limits.max_value_bytes]
        sizes += [fragment_bytes, max_entry_bytes, limits.max_wal_bytes, reserve_bytes, limits.max_pool_memory]
        self._id, backup = call(
            "open", os.fsencode(path), float(limits.write_timeout), *(min(int(size), 1 << 60) for size in sizes)
        )
        self.reserve_bytes = reserve_bytes
        #: Where the file was saved, if it was damaged. The database is then empty.
        self.backup = None if backup is None else Path(os.fsdecode(backup))

    def status(self) -> Status:
        """Returns the committed state. Never blocks."""
        return Status(*call("status", self._id))

    def position(self) -> tuple[int, int]:
        """Returns the applied index and the schema cookie in the file's header. It raises like `check`."""
        applied, schema_cookie = call("position", self._id)
        return applied, schema_cookie

    def pool_usage(self) -> tuple[int, int]:
        """Returns the bytes of the memory pool that are in use, and the number of waiting calls. Never blocks."""
        used, waiting = call("pool_usage", self._id)
        return used, waiting

    def apply(self, entries: Sequence[tuple[int, bytes]], *, quick: bool = False) -> Applied:
        """Applies entries, each given with its log index. It may stop after a large one, and has a result for each that
        it has applied. With `quick`, it raises `NeedsThread` instead, and also while a checkpoint is overdue.

        After `DiskFull`, the call can be repeated unless `check` raises. Any other error is permanent.
        """
        return Applied(*call("apply", self._id, quick, entries))

    def check(self) -> None:
        """Raises the error that has stopped the database, such as a failed sync in the background. Never blocks."""
        call("check", self._id)

    def disk_usage(self) -> DiskUsage:
        """Never waits for a batch or a checkpoint."""
        return DiskUsage(*call("disk_usage", self._id))

    def wait_if_full(self, may_wait: bool) -> None:
        """Sets whether work that cannot be repeated waits if the disk fills up. Otherwise it fails permanently."""
        call("wait_if_full", self._id, may_wait)

    def require_room_to_restore(self, head: bytes) -> None:
        """Raises `DiskFull` unless the disk has room for a snapshot, given its first 100 bytes."""
        call("require_room_to_restore", self._id, head)

    def reached(self, index: int) -> None:
        """Records that everything up to this index was applied."""
        call("reached", self._id, index)

    def adopt(self, index: int) -> None:
        """Converts a statement-based file, in which everything up to this index was applied."""
        call("adopt", self._id, index)

    @property
    def is_checkpoint_overdue(self) -> bool:
        """Whether applying must wait for `empty_wal`."""
        return bool(call("is_checkpoint_overdue", self._id))

    @property
    def is_wal_full(self) -> bool:
        """Whether `empty_wal` would end readers."""
        return bool(call("is_wal_full", self._id))

    def empty_wal(self, end_old_reads: Callable[[], None], truncate: bool = False) -> None:
        """Lets SQLite reuse the write-ahead log, and truncates it if it is too large, or with `truncate`. While readers
        keep a full one from being truncated, another thread calls `end_old_reads`."""
        done = threading.Event()

        def poll() -> None:
            with contextlib.suppress(Closed):
                while not done.wait(_READER_POLL_INTERVAL_S):
                    if call("has_waited_for_readers", self._id):
                        end_old_reads()

        call("has_waited_for_readers", self._id)
        start_daemon(poll, "raftify-sqlite", awaited=False)
        try:
            call("empty_wal", self._id, truncate)
        finally:
            done.set()

    def snapshot(self) -> Snapshot:
        """Pins the committed state."""
        return Snapshot(*call("snapshot", self._id))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replaces the contents with a snapshot of either mode."""
        _copy(chunks, call("restore", self._id))

    def writer(self) -> Writer:
        """Opens the write connection. There can be only one."""
        return Writer(call("writer", self._id))

    def reader(self) -> Reader:
        """Opens a read connection. It follows changes to the schema."""
        return Reader(call("reader", self._id))

    def close(self) -> None:
        """Closes the file, once its connections and snapshots are closed too."""
        call("close", self._id)


class Snapshot:
    """One committed state. The write-ahead log cannot be reset until it is closed."""

    def __init__(self, id: int, applied: int, page_count: int) -> None:
        self._id = id
        self.applied = applied
        self.page_count = page_count

    def read(self, max_bytes: int) -> bytes:
        """Returns the next pages, or none at the end. Raises `Damaged` rather than complete a damaged snapshot."""
        pages: bytes = call("read", self._id, max_bytes)
        return pages

    def page_hashes(self, first: int, count: int) -> bytes:
        """Returns 8 bytes for each of up to `count` pages. The first page has the number 1."""
        hashes: bytes = call("page_hashes", self._id, first, count)
        return hashes

    def close(self) -> None:
        call("close", self._id)


class Connection(UserFunctions):
    """What the write connection and the read connections share.

    With `batch_bytes`, a statement pauses once its rows have that size, and becomes the connection's cursor. `fetch`
    continues it, and the last batch is empty. An error closes the cursor, and so does any other call that runs SQL.

    A call waits while the memory pool is full, and raises `Stopped` if it is the largest. The pool can also close a read
    connection between the calls of a transaction or a cursor. Every further call then raises `Stopped`.
    """

    #: Whether the latest answer is a batch that `fetch` continues.
    has_more_rows = False

    def _batch(self, request: str, *arguments: object, seconds: float | None = None, quick: bool = False) -> bytes:
        batch: tuple[bytes, bool] = self._run(request, *arguments, seconds=seconds, quick=quick)
        answer, self.has_more_rows = batch
        return answer

    def delivered(self, kept_bytes: int = 0) -> None:
        """Tells the pool that the results have left Python, except for `kept_bytes`. Until then, it counts each reply of
        more than 256 KiB, and other calls may be waiting for that memory."""
        self.is_charged = kept_bytes > 0
        try:
            call("delivered", self._id, kept_bytes)
        except Closed:
            return

    def interrupt(self) -> None:
        """Makes the running call raise `Stopped`. It never affects a later call. Thread-safe."""
        call("interrupt", self._id, self._calls)

    @property
    def in_transaction(self) -> bool:
        return bool(self._run("in_transaction"))

    def rollback(self) -> None:
        """Ends the open transaction, if there is one."""
        self._run("rollback")

    def close(self) -> None:
        """Closes the connection. A second call has no effect."""
        call("close", self._id)
        self._forget_functions()


class Writer(Connection):
    """The leader's write connection. Its commits go to the overlay.

    `seconds` is the time left until the caller's deadline. The limits of the database apply to each transaction as a
    whole. With `quick`, a call raises `NeedsThread` rather than take more than a few milliseconds.

    `max_size` limits the bytes in use after the transaction, unless it does not increase them. It applies from that call
    on, and also stops a transaction that has added as much to the file.

    `BEGIN`, `COMMIT` and `PRAGMA foreign_keys` in a command have no effect, so check them with `controls.py`.
    """

    def limit_disk(self, room: int, frees_space: bool, for_freeing: int) -> None:
        """Makes later writes raise `DiskFull` if a round's entries need more than `room` bytes of a member's disk. With
        `frees_space`, they may use half of this disk's reserve. Writes into free pages may use a part of `for_freeing`."""
        self._run("limit_disk", room, frees_space, for_freeing)

    def start_round(self) -> None:
        """Drops the pages of entries that were never applied. All logged entries must have been applied."""
        self._run("start_round")

    def write(
        self,
        command: bytes,
        foreign_keys: bool = True,
        seconds: float | None = None,
        *,
        quick: bool = False,
        max_size: int | None = None,
    ) -> Commit:
        """Runs a command as its own transaction. The entry carries its answers. A failure has no effect."""
        return Commit(*self._run("write", command, foreign_keys, max_size, seconds=seconds, quick=quick))

    def begin(self, foreign_keys: bool = True, last_row_id: int = 0, total_changes: int = 0) -> None:
        """Begins an interactive transaction, in which `changes()` starts at 0."""
        self._run("begin", foreign_keys, last_row_id, total_changes)

    def counters(self) -> Counters:
        """Returns the counters of the latest transaction, even if it was rolled back. This closes the cursor."""
        return Counters(*self._run("counters"))

    def run(
        self,
        command: bytes,
        seconds: float | None = None,
        *,
        max_size: int | None = None,
        batch_bytes: int | None = None,
    ) -> bytes:
        """Runs a command in the open transaction, and returns its answers. A failure that leaves the transaction open
        keeps the changes that SQLite keeps. Only a command that runs one statement once is answered in batches."""
        return self._batch("run", command, max_size, batch_bytes, seconds=seconds)

    def fetch(self, batch_bytes: int, seconds: float | None = None) -> bytes:
        """Returns answers with the next batch of rows. The last has the statement's row count and row id."""
        return self._batch("fetch", batch_bytes, seconds=seconds)

    def reserve(self, size: int, seconds: float | None = None) -> None:
        """Charges the pool for memory in Python, until `delivered`. A failure rolls back."""
        self._run("reserve", size, seconds=seconds)
        self._note_charge()

    def commit(self, result: bytes, seconds: float | None = None) -> Commit:
        """Commits the open transaction. It stays open if a deferred constraint fails."""
        return Commit(*self._run("commit", result, seconds=seconds))

    def next_entry(self) -> Commit:
        """Returns the entry that follows a fragment."""
        return Commit(*self._run("next_entry"))

    def discard(self) -> None:
        """Rolls back the open transaction, and drops the overlay."""
        self._run("discard")

    def _select(self, sql: str, parameters: Parameters) -> Rows:
        self.begin()
        try:
            return read_answers(self.run(write_statement(sql, parameters)))[0]
        finally:
            self.rollback()


class Reader(Connection):
    """A connection that reads committed data. `seconds` and `quick` are as for `Writer`."""

    def query(
        self,
        sql: str,
        parameters: Parameters | msgspec.Raw,
        seconds: float | None = None,
        read_index: int | None = None,
        *,
        quick: bool = False,
        batch_bytes: int | None = None,
    ) -> bytes:
        """Returns the answer to a query, with `read_index` as its third item unless that is None. A statement that
        writes is refused with the code `raftify.sql_changes`."""
        return self._batch("query", read_index, batch_bytes, sql, parameters, seconds=seconds, quick=quick)

    def query_local(
        self, applied: int, schema_cookie: int, sql: str, parameters: Parameters, seconds: float | None
    ) -> bytes:
        """Like `query` with batches, for a connection of `open_local_reader`. It raises `Refused` unless its snapshot
        has this schema cookie, and at least this applied index."""
        return self._batch("query_local", applied, schema_cookie, BATCH_BYTES, sql, parameters, seconds=seconds)

    def fetch(self, batch_bytes: int, read_index: int | None = None) -> bytes:
        """Returns an answer with the next batch of rows."""
        return self._batch("fetch", read_index, batch_bytes)

    def tables_read(self, sql: str, seconds: float | None = None) -> frozenset[str] | None:
        """Returns the tables that a query reads, in lower case, or None if its result depends on anything else. The
        answer holds until the schema changes."""
        tables = self._run("tables_read", sql, seconds=seconds)
        return None if tables is None else frozenset(tables)

    def begin(self) -> int:
        """Begins a read transaction, and returns the applied index of its snapshot."""
        index: int = self._run("begin")
        return index

    def _select(self, sql: str, parameters: Parameters) -> Rows:
        return read_rows(self.query(sql, parameters))
