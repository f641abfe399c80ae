"""`SqliteStore`: a node's store for a replicated SQLite database."""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import os
import sqlite3
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Any, Final, overload

from ..._client.blocking import BlockingClient
from ..._client.client import RaftServiceClient
from ..._errors import Closed, InvalidArgument, InvalidConfig
from ..._model.paths import expand_path
from ..._model.store import Applied, StoreMethods
from ..._node.raft import Raft
from ..._replicated.formats import NEWEST_FORMAT
from ..._util.threads import in_thread
from .commands import Commands
from .copies import Copy, remove_copies, restore
from .database import BlockingDatabase, Database
from .digests import DIGEST_VERSION, SqlDigests
from .file import DatabaseFile
from .format import read_command
from .queries import Queries

#: The first SQLite release with generated columns, which are needed to evaluate the date functions.
_OLDEST: Final = (3, 31, 0)

#: The store's first version number. The log records what a version means only from version 2 on.
_FIRST: Final = 2


class SqliteStore:
    """A replicated SQLite database, for use as a node's store.

    Each node has its own copy of the file. Other processes can read it at any time, but only the node may write to
    it. All nodes need the same version of SQLite.

    Args:
        path: This node's database file.
        versions: For upgrading SQLite: every version that has applied the cluster's commands, oldest first, followed
            by the new one, as in `["3.40.1", "3.46.1"]`. The new version is activated once every member has it.

    Example:
        ```python
        async with Raft.build(1, "127.0.0.1:7001", SqliteStore("data.db")) as raft:
            db = SqliteStore.on(raft)
            await db.execute("CREATE TABLE IF NOT EXISTS stock (item TEXT, count INTEGER)")
            await db.execute("INSERT INTO stock VALUES (?, ?)", ["chair", 4])
        ```
    """

    def __init__(self, path: str | os.PathLike[str], *, versions: Sequence[str] | None = None) -> None:
        sqlite = sqlite3.sqlite_version
        if sqlite3.sqlite_version_info < _OLDEST:
            raise InvalidConfig(
                f"this Python has SQLite {sqlite}; SqliteStore needs {'.'.join(map(str, _OLDEST))} or newer",
                field="store",
            )
        if isinstance(versions, str) or not all(isinstance(one, str) for one in versions or ()):
            raise InvalidConfig(
                f'versions={versions!r}: give a list, for instance ["{sqlite}"]', field="versions", value=versions
            )
        known = (sqlite,) if versions is None else tuple(versions)
        if sqlite not in known or len(set(known)) < len(known):
            raise InvalidConfig(
                f"versions={versions!r}: this Python has SQLite {sqlite}; name it once, behind the older ones",
                field="versions",
                value=versions,
            )
        self._path = Path(expand_path("path", path))
        self._sqlite = sqlite
        #: The SQLite versions that this process supports, by store version. Any listed after its own are for upgraded
        #: nodes.
        self._versions = dict(enumerate(known[: known.index(sqlite) + 1], start=_FIRST))
        #: The open database, while the node is running.
        self._opened: OpenDatabase | None = None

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
        return read_command(command)

    def query(self, data: bytes) -> bytes | Awaitable[bytes]:
        """Answers a query encoded by `Database`, from this node's current state."""
        if self._opened is None:
            raise Closed(f"{self!r} is not open: its node does not run")
        return self._opened.answer(data)

    def __raftify_methods__(self) -> StoreMethods:
        """Returns the methods of this store for a node."""
        opened: OpenDatabase | None = None

        async def open_file() -> int:
            nonlocal opened
            file = await in_thread(lambda: opened_file(self._path, self._sqlite, self._versions))
            opened = self._opened = OpenDatabase(file)
            return file.applied

        async def close() -> None:
            nonlocal opened
            closing, opened = opened, None
            if closing is not None:
                self._opened = None
                await closing.close()

        def now() -> OpenDatabase:
            assert opened is not None
            return opened

        # Each SQLite version is a separate state machine version (S22 versions).
        versions = tuple(
            (number, hashlib.sha256(f"SQLite {name}".encode()).hexdigest()[:16])
            for number, name in self._versions.items()
        )
        return StoreMethods(
            apply=lambda command, applied: now().apply(command, applied),
            wants_applied=True,
            snapshot=lambda: Copy(self._path),
            restore=lambda snapshot: now().restore([snapshot]),
            restore_chunks=lambda pieces: now().restore(pieces),
            applied_index=open_file,
            versions=versions,
            activates=True,
            format=NEWEST_FORMAT,
            query=self.query,
            apply_all=lambda commands: now().commands.run(commands),
            reached=lambda index: now().file.reached(index),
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

    def __init__(self, file: DatabaseFile) -> None:
        self.file = file
        self.commands = Commands(file)
        self.queries = Queries(file.path)
        self.digests = SqlDigests(file.path)
        #: Cleared while a snapshot is restored into an empty database, because SQLite locks the file meanwhile.
        self._is_filled = asyncio.Event()
        self._is_filled.set()

    def answer(self, query: bytes) -> bytes | Awaitable[bytes]:
        return self.queries.answer(query) if self._is_filled.is_set() else self._answer_later(query)

    async def _answer_later(self, query: bytes) -> bytes:
        await self._is_filled.wait()
        answer = self.queries.answer(query)
        return await answer if inspect.isawaitable(answer) else answer

    async def apply(self, command: bytes, applied: Applied) -> bytes:
        outcomes = self.commands.run([(command, applied)])
        return (await outcomes if inspect.isawaitable(outcomes) else outcomes)(command)

    async def restore(self, pieces: Any) -> None:
        await self.digests.abandon_slice()
        if not self.file.applied:
            self._is_filled.clear()
        try:
            await in_thread(lambda: restore(self.file, pieces))
            self.commands.content_replaced()
        finally:
            self._is_filled.set()

    async def close(self) -> None:
        self.queries.close()
        await self.digests.abandon_slice()
        await in_thread(self.commands.close)
