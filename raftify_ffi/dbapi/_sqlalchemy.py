"""The SQLAlchemy dialect, for sync and asyncio engines. pyproject.toml registers it as `raftify` and `sqlite+raftify`."""

import contextlib
import importlib
import sqlite3
import sys
from collections.abc import Awaitable, Callable
from typing import Any, Final

from sqlalchemy import URL, Engine, event, exc, pool
from sqlalchemy.dialects.sqlite.base import SQLiteExecutionContext
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.util import await_only

from .. import dbapi
from .._ffi.durations import Duration
from .._model.credentials import Credential
from .._sql.client.blocking_sessions import BlockingSession
from .._sql.client.sessions import Session
from .._sql.format import OWN_TABLE
from ._connection import Connection, Cursor, sqlite_errors
from ._url import parse_url

#: The attributes that SQLAlchemy lowers for an old SQLite, with the version that lifts the limit and their value before.
_VERSION_LIMITS: Final = {
    **{f"{verb}_returning": ((3, 35), False) for verb in ("insert", "update", "delete")},
    "insertmanyvalues_max_parameters": ((3, 32), 999),
}


class RaftifyDialect(SQLiteDialect_pysqlite):
    """SQLAlchemy's dialect for `sqlite3`, on the connections of `raftify_ffi.dbapi`."""

    driver = "raftify"
    supports_statement_cache = True

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        for name in _VERSION_LIMITS:  # the base class has applied the limits of this process's SQLite
            vars(self).pop(name, None)

    def initialize(self, connection: Any) -> None:
        super().initialize(connection)
        for name, (version, value) in _VERSION_LIMITS.items():
            if self._get_server_version_info(connection) < version:
                setattr(self, name, value)

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        event.listen(engine, "checkout", _support_alembic)

    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[AsyncRaftifyDialect]:
        return AsyncRaftifyDialect

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.AsyncAdaptedQueuePool if cls.is_async else pool.QueuePool

    def create_connect_args(self, url: URL) -> Any:
        text = url.set(drivername="raftify").render_as_string()
        try:
            parse_url(text)
        except sqlite3.ProgrammingError as error:
            raise exc.ArgumentError(str(error).replace("use raftify:", f"use {url.drivername}:")) from None
        return [text], {}

    def on_connect(self) -> Any:
        return None  # the base class registers Python functions

    def do_commit(self, dbapi_connection: Any) -> None:
        """Rolls back after a failed commit. SQLAlchemy assumes that, and would return the transaction to its pool."""
        try:
            dbapi_connection.commit()
        except Exception:  # after any other exception, SQLAlchemy closes the connection
            with contextlib.suppress(sqlite3.Error):
                dbapi_connection.rollback()
            raise

    def _get_server_version_info(self, connection: Any) -> Any:
        return connection.connection.dbapi_connection.sqlite_version_info

    def get_table_names(self, connection: Any, *args: Any, **kwargs: Any) -> list[str]:
        """Hides the library's own table, which Alembic and `drop_all` would try to drop."""
        names = super().get_table_names(connection, *args, **kwargs)  # type: ignore[no-untyped-call, unused-ignore]
        return [name for name in names if name != OWN_TABLE]


def _support_alembic(*_: object) -> None:
    """Registers our migrations with Alembic once the application uses it. Importing it here would slow every start."""
    if "alembic" in sys.modules:
        importlib.import_module("._alembic", __package__)


class _GreenletSession(BlockingSession):
    """Waits without blocking the event loop, from the greenlet in which SQLAlchemy calls the driver."""

    def call[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        return await_only(self.call_async(work))

    def close(self, *, wait: bool = False) -> None:
        super().close(wait=wait)


class _AsyncCursor(Cursor):
    async def _async_soft_close(self) -> None:
        """SQLAlchemy calls this before it returns a buffered result."""


class _AsyncConnection(Connection):
    def cursor(self, factory: Callable[[Connection], Cursor] | None = None) -> Cursor:
        return super().cursor(factory or _AsyncCursor)


class _AsyncContext(SQLiteExecutionContext):
    def create_server_side_cursor(self) -> Any:
        return self.create_default_cursor()


class AsyncRaftifyDialect(RaftifyDialect):
    """The dialect that `create_async_engine` chooses."""

    is_async = True
    supports_statement_cache = True
    supports_server_side_cursors = True  # `stream()` requires it
    execution_ctx_cls = _AsyncContext

    def connect(
        self,
        url: str,
        timeout: Duration | None = None,
        isolation_level: str | None = "",
        check_same_thread: bool = False,
        autocommit: bool | int = dbapi.LEGACY_TRANSACTION_CONTROL,
        detect_types: int = 0,
        cached_statements: int = 128,
        uri: bool = False,
        token: Credential | None = None,
    ) -> Any:
        with sqlite_errors():
            runner = _GreenletSession(parse_url(url, timeout, token=token))
            return _AsyncConnection(runner, isolation_level, autocommit, detect_types)
