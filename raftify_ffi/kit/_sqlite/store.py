"""`SqliteStore`: a node's store for a replicated SQLite database."""

from __future__ import annotations

import asyncio
import inspect
import os
import sqlite3
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Any, Final, overload

from ..._client.blocking import BlockingClient
from ..._client.client import RaftServiceClient
from ..._errors import Closed, InvalidArgument, InvalidConfig
from ..._ffi.durations import Duration
from ..._model.native_config import checked
from ..._model.paths import expand_path
from ..._model.store import Applied, StoreMethods
from ..._model.store_kind import SQL_STORE, sqlite_version_hash
from ..._node.raft import Raft
from ..._replicated.formats import NEWEST_FORMAT, SQL_FORMAT
from ..._util.threads import in_thread
from .copies import Copy, remove_copies, restore, save_and_reset
from .database import BlockingDatabase, Database
from .digests import DIGEST_VERSION, SqlDigests
from .file import DatabaseFile
from .format import HEADER, read_command, read_entry
from .leader import Leader
from .limits import WriteLimits
from .queries import Queries
from .watches import Watches
from .writer import Command, Outcomes, Writer

#: The first SQLite release with generated columns, which are needed to evaluate the date functions.
_OLDEST_SQLITE: Final = (3, 31, 0)

#: The store's first version number. The log records what a version means only from version 2 on.
_FIRST_VERSION: Final = 2


class SqliteStore:
    """A replicated SQLite database, for use as a node's store.

    Each node has its own copy of the file. Other processes can read it at any time, but only the node may write to
    it. All nodes need the same version of SQLite.

    Args:
        path: This node's database file.
        versions: For upgrading SQLite: every version that has applied the cluster's commands, oldest first, followed
            by the new one, as in `["3.40.1", "3.46.1"]`. The new version is activated once every member has it.
        write_timeout: How long the statements of one transaction may run.
        idle_timeout: How long an interactive transaction may wait for its next statement.
        max_write_memory: How many bytes the leader's memory may grow during a write. A value or row may have a quarter
            of that.
        max_write_bytes: How many bytes one transaction may write to disk.
        max_transaction_size: How many bytes of SQL and parameters an interactive transaction may have. Keep it below
            `max_proposal_size`.
        max_wal_bytes: How large the write-ahead log may grow before the node ends the read transactions and queries
            that keep it from being reset.

    Example:
        ```python
        async with Raft.build(1, "127.0.0.1:7001", SqliteStore("data.db")) as raft:
            db = SqliteStore.on(raft)
            await db.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT, count INTEGER)")
            await db.execute("INSERT INTO stock VALUES (?, ?)", ["chair", 4])
        ```
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        versions: Sequence[str] | None = None,
        write_timeout: Duration = 60.0,
        idle_timeout: Duration = 10.0,
        max_write_memory: int = 256 << 20,
        max_write_bytes: int = 1 << 30,
        max_transaction_size: int = 15 << 20,
        max_wal_bytes: int = 1 << 30,
    ) -> None:
        self._limits = WriteLimits(
            checked("write_timeout", "seconds", write_timeout),
            checked("idle_timeout", "seconds", idle_timeout),
            max_write_memory,
            max_write_bytes,
            max_transaction_size,
            max_wal_bytes,
        )
        sqlite = sqlite3.sqlite_version
        if sqlite3.sqlite_version_info < _OLDEST_SQLITE:
            raise InvalidConfig(
                f"this Python has SQLite {sqlite}; SqliteStore needs {'.'.join(map(str, _OLDEST_SQLITE))} or newer",
                field="store",
            )
        if isinstance(versions, str) or not all(isinstance(one, str) for one in versions or ()):
            raise InvalidConfig(
                f'versions={versions!r}: it must be a list, such as ["{sqlite}"]', field="versions", value=versions
            )
        known = (sqlite,) if versions is None else tuple(versions)
        if sqlite not in known or len(set(known)) < len(known):
            raise InvalidConfig(
                f"versions={versions!r}: this Python has SQLite {sqlite}; list it once, after the older versions",
                field="versions",
                value=versions,
            )
        self._path = Path(expand_path("path", path))
        self._sqlite = sqlite
        #: The SQLite versions that this process supports, by store version. Any listed after its own are for upgraded
        #: nodes.
        self._versions = dict(enumerate(known[: known.index(sqlite) + 1], start=_FIRST_VERSION))
        #: The open database, while the node is running.
        self._opened: OpenDatabase | None = None

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Gives an older release's pickle the defaults of the settings that were added since."""
        vars(self).update(vars(SqliteStore(state["_path"])) | state)

    def __repr__(self) -> str:
        return f"SqliteStore({str(self._path)!r})"

    @overload
    @staticmethod
    def on(cluster: Raft[Any] | RaftServiceClient) -> Database: ...
    @overload
    @staticmethod
    def on(cluster: BlockingClient) -> BlockingDatabase: ...
    @staticmethod
    def on(cluster: Any) -> Any:
        """Returns a handle to the cluster's database, given a running node or a client."""
        if isinstance(cluster, BlockingClient):
            return BlockingDatabase(cluster)
        if isinstance(cluster, Raft) and not isinstance(cluster.store, SqliteStore):
            raise InvalidArgument(f"this node's store is a {type(cluster.store).__name__}, and not an SqliteStore")
        if not isinstance(cluster, (Raft, RaftServiceClient)):
            raise InvalidArgument(f"SqliteStore.on({cluster!r}): give a node (Raft) or a client")
        return Database(cluster)

    @staticmethod
    def decode(command: bytes) -> list[list[Any]]:
        """Decodes a logged command into its statements: the SQL of each, followed by the parameters of each run.

        `raftify_cli debug persisted --decode raftify_ffi.kit:SqliteStore` uses this.
        """
        entry = read_entry(command)
        commands = [command] if entry is None else [call.command for call in entry.calls]
        return [statement for one in commands for statement in read_command(one) if statement != [HEADER]]

    def query(self, data: bytes) -> bytes | Awaitable[bytes]:
        """Answers a query encoded by `Database`, from this node's current state."""
        if self._opened is None:
            raise Closed(f"{self!r} is not open: its node does not run")
        return self._opened.answer(data)

    def __raftify_methods__(self) -> StoreMethods:
        """Returns the methods of this store for a node."""
        opened: OpenDatabase | None = None
        watches = Watches()

        async def open_file() -> int:
            nonlocal opened
            file = await in_thread(lambda: opened_file(self._path, self._sqlite, self._versions))
            opened = self._opened = OpenDatabase(file, self._limits, watches)
            return file.applied

        async def close() -> None:
            nonlocal opened
            closing, opened = opened, None
            if closing is not None:
                self._opened = None
                await closing.close()

        async def reset_diverged(command: bytes, backup: Path) -> bool:
            if (entry := read_entry(command)) is None or entry.keeps_counters:
                return False  # release 0.2.0 did not log it (`zeroed_changes.py`)
            await close()
            await in_thread(lambda: save_and_reset(self._path, backup))
            return True

        def now() -> OpenDatabase:
            assert opened is not None
            return opened

        # Each SQLite version is a separate state machine version (S22 versions).
        versions = tuple((number, sqlite_version_hash(name)) for number, name in self._versions.items())
        return StoreMethods(
            apply=lambda command, applied: now().apply(command, applied),
            wants_applied=True,
            snapshot=lambda: Copy(self._path),
            restore=lambda snapshot: now().restore([snapshot]),
            restore_chunks=lambda pieces: now().restore(pieces),
            applied_index=open_file,
            versions=versions,
            activates=True,
            kind=SQL_STORE,
            format=NEWEST_FORMAT,
            requested_format=SQL_FORMAT,
            query=self.query,
            apply_all=lambda commands: now().apply_all(commands),
            prepare=lambda batch: now().leader.prepare(batch),
            discard=lambda: None if opened is None else opened.leader.discard(),
            interrupt=lambda: None if opened is None else opened.interrupt(),
            state_size=lambda: 0 if opened is None else opened.writer.size_bytes,
            watched=watches,
            reached=lambda index: now().writer.reached(index),
            reset_diverged=reset_diverged,
            closed=close,
            digest=lambda cursor: now().digests.digest(cursor),
            digest_version=DIGEST_VERSION,
        )


def opened_file(path: Path, sqlite: str, versions: dict[int, str]) -> DatabaseFile:
    """Opens a node's database file. Blocks on disk I/O."""
    file = DatabaseFile(path, sqlite, versions)
    remove_copies(path)
    return file


class OpenDatabase:
    """The database of a running node."""

    def __init__(self, file: DatabaseFile, limits: WriteLimits, watches: Watches) -> None:
        self.file = file
        self.digests = SqlDigests(file.path)
        self.writer = Writer(file, limits.max_wal_bytes, self._committed, lambda: self.queries.end_old_reads())
        self.leader = Leader(self.writer, limits)
        self.queries: Queries = Queries(file, limits, self.writer.watchdog, self.writer.workers)
        watches.queries = self.queries
        self._watches = watches
        #: Cleared while a snapshot is restored into an empty database, because SQLite locks the file meanwhile.
        self._is_filled = asyncio.Event()
        self._is_filled.set()

    def _committed(self, tables: set[str] | None) -> None:
        self._watches.committed(tables)
        if tables is None:
            self.queries.schema_changed()

    def answer(self, query: bytes) -> bytes | Awaitable[bytes]:
        return self.queries.answer(query) if self._is_filled.is_set() else self._answer_later(query)

    async def _answer_later(self, query: bytes) -> bytes:
        await self._is_filled.wait()
        answer = self.queries.answer(query)
        return await answer if inspect.isawaitable(answer) else answer

    def apply_all(self, commands: Sequence[Command]) -> Outcomes | Awaitable[Outcomes]:
        self.leader.forget_transaction()
        return self.writer.apply(commands)

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        outcomes = self.apply_all([(command, applied)])
        return (await outcomes if inspect.isawaitable(outcomes) else outcomes)(command)

    async def restore(self, pieces: Any) -> None:
        await self.digests.abandon_slice()
        self.queries.end_transactions()
        if not self.file.applied:
            self._is_filled.clear()
        try:
            self.leader.forget_transaction()
            self._committed(None)
            await self.writer.on_thread(lambda: self.writer.replace_content(lambda: restore(self.file, pieces)))
        finally:
            self._committed(None)
            self._is_filled.set()

    def interrupt(self) -> None:
        self.leader.is_interrupted = True

    async def close(self) -> None:
        self.leader.stop_timer()
        self.queries.close()
        await self.digests.abandon_slice()
        await in_thread(self.writer.close)
