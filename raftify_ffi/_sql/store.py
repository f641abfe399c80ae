"""`SqliteStore`: a node's store for a replicated SQLite database."""

import os
import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, overload

from .._client.blocking import BlockingClient
from .._client.client import RaftServiceClient
from .._errors import Closed, InvalidArgument, InvalidConfig
from .._ffi.durations import Duration
from .._model.native_config import checked
from .._model.paths import expand_path, resolved
from .._node.raft import Raft
from .client.database import BlockingDatabase, Database
from .commands import read_command
from .flags import SINGLE_CALLER_FLAG
from .format import read_entry
from .node.limits import (
    DEFAULT_MAX_POOL_MEMORY,
    DEFAULT_MAX_RESULT_BYTES,
    DEFAULT_MAX_WAL_BYTES,
    DEFAULT_MAX_WRITE_MEMORY,
    WriteLimits,
)
from .node.open_database import StoreSettings
from .node.pages.database import PAGES_PREFIX
from .node.pages.native import Connection
from .node_store import SqlNodeStore

#: The first SQLite release with generated columns, which are needed to evaluate the date functions.
_OLDEST_SQLITE: Final = (3, 31, 0)

#: The store's first version number. The log records what a version means only from version 2 on.
_FIRST_VERSION: Final = 2


class SqliteStore:
    """A replicated SQLite database, for use as a node's store.

    Each node has its own copy of the file. Other processes can read it at any time, but only the node may write to
    it.

    Args:
        path: This node's database file.
        on_connect: Called with each connection that the node opens, to define functions, aggregates and collations
            with the `create_*` methods of `sqlite3`. Use the same one on every node. They cannot be interrupted.
        extensions: The paths of native SQLite extensions, which the node loads before `on_connect`. Use the same ones
            on every node. An extension is trusted code, and must keep all its data in the database.
        versions: Only for a cluster that still replicates statements: every version of Python's SQLite that has applied
            its commands, oldest first, as in `["3.40.1", "3.46.1"]`.
        write_timeout: How long the statements of one transaction may run.
        idle_timeout: How long an interactive transaction may pause between statements while another writer waits.
        max_write_memory: How many bytes of memory SQLite may use for a write. A value or row may have a quarter
            of that. The default is at most half of `max_pool_memory`.
        max_write_bytes: How many bytes one transaction may write to disk.
        max_transaction_size: Only for a cluster that still replicates statements: how many bytes of SQL and
            parameters an interactive transaction may have.
        max_wal_bytes: How large the write-ahead log may grow before the node ends the read transactions and queries
            that keep it from being reset. The default is a sixteenth of the disk, and at most 1 GiB.
        max_result_bytes: How large the result of one statement may be. It stops an endless query before that fills
            the client's disk.
        max_pool_memory: How many bytes of memory all SQL connections and results on the node may use together. The
            default depends on the node's memory.
        skip_schema_check: Only for a cluster that still replicates statements: switch to pages even if the bundled
            SQLite rejects some views, triggers or constraints. Statements that use them then fail.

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
        on_connect: Callable[[Any], object] | None = None,
        extensions: Sequence[str | os.PathLike[str]] = (),
        versions: Sequence[str] | None = None,
        write_timeout: Duration = 60.0,
        idle_timeout: Duration = 10.0,
        max_write_memory: int = DEFAULT_MAX_WRITE_MEMORY,
        max_write_bytes: int = 1 << 30,
        max_transaction_size: int = 15 << 20,
        max_wal_bytes: int = DEFAULT_MAX_WAL_BYTES,
        max_result_bytes: int = DEFAULT_MAX_RESULT_BYTES,
        max_pool_memory: int | None = None,
        skip_schema_check: bool = False,
    ) -> None:
        self._limits = WriteLimits(
            checked("write_timeout", "seconds", write_timeout),
            checked("idle_timeout", "seconds", idle_timeout),
            max_write_memory,
            max_write_bytes,
            max_transaction_size,
            max_wal_bytes,
            max_result_bytes,
            DEFAULT_MAX_POOL_MEMORY if max_pool_memory is None else max_pool_memory,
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
        if on_connect is not None and not callable(on_connect):
            raise InvalidConfig(
                f"on_connect must be a function that takes a connection, not {on_connect!r}",
                field="on_connect",
                value=on_connect,
            )
        if not isinstance(skip_schema_check, bool):
            raise InvalidConfig(
                f"skip_schema_check must be True or False, not {skip_schema_check!r}",
                field="skip_schema_check",
                value=skip_schema_check,
            )
        self._on_connect, self._skip_schema_check = on_connect, skip_schema_check
        self._extensions = _extension_paths(extensions)
        # After the switch to pages, the list has no effect, so it need not name a later SQLite.
        known = (*(versions or ()), *(() if sqlite in (versions or ()) else (sqlite,)))
        if len(set(known)) < len(known):
            raise InvalidConfig(
                f"versions={versions!r}: list each version of SQLite once, oldest first",
                field="versions",
                value=versions,
            )
        self._path = Path(expand_path("path", path))
        self._sqlite = sqlite
        #: The SQLite versions that this process supports, by store version. Any listed after its own are for upgraded
        #: nodes.
        self._versions = dict(enumerate(known[: known.index(sqlite) + 1], start=_FIRST_VERSION))
        #: The node's interface, while the node is running.
        self._node: SqlNodeStore | None = None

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

        `raftify_cli debug persisted --decode raftify_ffi.kit:SqliteStore` uses this. An entry that holds pages has no
        statements.
        """
        if not command or command.startswith(PAGES_PREFIX):
            return []
        entry = read_entry(command)
        commands = [command] if entry is None else [call.command for call in entry.calls]
        return [statement for one in commands for statement in read_command(one) if statement != [SINGLE_CALLER_FLAG]]

    def query(self, data: bytes) -> bytes | Awaitable[bytes]:
        """Answers a query encoded by `Database`, from this node's current state."""
        if self._node is None:
            raise Closed(f"{self!r} is not open: its node does not run")
        return self._node.answer(data)

    def __raftify_store__(self) -> SqlNodeStore:
        """Returns the interface through which a node calls this store."""
        set_up = partial(_set_up, self._extensions, self._on_connect) if self._extensions else self._on_connect
        path = resolved(self._path.parent) / self._path.name
        settings = StoreSettings(path, self._limits, set_up, self._sqlite, self._versions, self._skip_schema_check)
        store = SqlNodeStore(settings, self.query, self._set_node)
        store.application_object = self
        return store

    def _set_node(self, node: SqlNodeStore | None) -> None:
        self._node = node


def _extension_paths(given: object) -> tuple[str, ...]:
    """Returns absolute paths, because the node opens connections after the working directory may have changed."""
    if not isinstance(given, (list, tuple)) or not all(isinstance(one, (str, os.PathLike)) and one for one in given):
        raise InvalidConfig(
            f'extensions={given!r}: it must be a list of paths, such as ["/usr/local/lib/vec0.so"]',
            field="extensions",
            value=given,
        )
    return tuple(dict.fromkeys(os.path.abspath(expand_path("extensions", one)) for one in given))


def _set_up(extensions: Sequence[str], on_connect: Callable[[Any], object] | None, connection: Connection) -> None:
    for path in extensions:
        connection.load_extension(path)
    if on_connect is not None:
        on_connect(connection)


def replaying_store(path: Path, releases: dict[int, str]) -> SqliteStore:
    """Returns a store that replays the statements of these releases of SQLite, given by the store's version."""
    store = SqliteStore(path)
    store._versions = dict(sorted(releases.items())) or store._versions
    return store
