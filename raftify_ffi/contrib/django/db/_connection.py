"""The DB-API connection and cursor behind Django's own."""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, TypeVar

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from .... import ClusterMismatch, dbapi
from ...._sql.client.blocking_sessions import BlockingSession
from ...._sql.client.results import Result
from ...._sql.client.sessions import Session
from ...._sql.format import Parameters
from ....dbapi._connection import sqlite_errors
from ....dbapi._url import parse_url
from ..._outages import is_unavailable
from ._request_scope import REQUEST
from ._settings import keep_client, release_client

T = TypeVar("T")


class Connection(dbapi.Connection):
    """Opens without a round trip, because Django connects for each request.

    Only a process's first connection waits for the cluster. So does the next one after a call has found it unavailable,
    which fails sooner in an outage than a statement would.
    """

    def __init__(self, url: str, timeout: Any, detect_types: int, init_commands: Iterable[str]) -> None:
        self._url, self._version = url, keep_client(url, timeout).sqlite_version_info
        #: Whether the latest call found the cluster unavailable, or replaced by another.
        self.has_lost_cluster = self._is_unused = False
        with sqlite_errors():
            super().__init__(BlockingSession(parse_url(url, timeout)), detect_types=detect_types)
        for sql in ("PRAGMA foreign_keys = ON", *filter(str.strip, init_commands)):
            self.execute(sql)
        self._is_unused = True

    @property
    def session(self) -> Session:
        return self._runner.session

    def _wait_for_cluster(self) -> tuple[int, ...]:
        return self._version

    def _scope_began(self) -> float:
        """A `read_scope` block inside a request is the later of the two."""
        return max({super()._scope_began(), REQUEST.began} - {math.inf}, default=math.inf)

    def _call(self, work: Callable[[Session], Awaitable[T]]) -> T:
        self.has_lost_cluster = False
        try:
            return super()._call(work)
        except sqlite3.OperationalError as error:
            if is_unavailable(error.__cause__) or isinstance(error.__cause__, ClusterMismatch):
                self.has_lost_cluster = True
                release_client(self._url)
            raise

    def _execute(self, sql: str, rows: list[Parameters]) -> tuple[Result, int]:
        """The first statement follows a cluster that was restored from a backup, as opening a connection would."""
        is_first, self._is_unused = self._is_unused, False
        try:
            return super()._execute(sql, rows)
        except sqlite3.OperationalError as error:
            if not (is_first and isinstance(cause := error.__cause__, ClusterMismatch) and cause.committed is False):
                raise
        self._runner.replace_client()
        return super()._execute(sql, rows)


class Cursor(dbapi.Cursor):
    """Converts Django's placeholders, `%s` and `%(name)s`, to SQLite's."""

    convert_query = SQLiteCursorWrapper.convert_query

    def _converted(self, sql: str, parameters: Any) -> str:
        names = list(parameters) if isinstance(parameters, Mapping) else None
        return self.convert_query(sql, param_names=names)  # type: ignore[no-any-return]

    def execute(self, sql: str, parameters: Any = None, /) -> dbapi.Cursor:
        if parameters is None:
            return super().execute(sql)
        return super().execute(self._converted(sql, parameters), parameters)

    def executemany(self, sql: str, rows: Iterable[Any], /) -> dbapi.Cursor:
        rows = list(rows)
        return super().executemany(self._converted(sql, rows[0] if rows else ()), rows)
