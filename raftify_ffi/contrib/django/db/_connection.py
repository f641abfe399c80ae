"""The DB-API connection and cursor behind Django's own."""

import math
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from .... import ClusterMismatch, dbapi
from ...._sql.client.blocking_sessions import BlockingSession
from ...._sql.client.results import Result
from ...._sql.client.sessions import Session
from ...._sql.format import Parameters
from ...._sql.syntax import Kind, Syntax
from ....dbapi._connection import sqlite_errors
from ....dbapi._url import parse_url
from ._migration_lock import MigrationLock
from ._request_scope import REQUEST

#: Longer than a failover or a restart, and well within the 30 seconds after which gunicorn kills a worker.
_LEADER_TIMEOUT_S: Final = 15.0
_HEALTH_CHECK_TIMEOUT_S: Final = 1.0
#: An idle connection for each URL and timeout, because a client ends with its last connection.
_idle_connections: Final[dict[tuple[str, Any], dbapi.Connection]] = {}


def forget_cluster(url: str) -> None:
    """Lets the client of a cluster end, because that has been destroyed or replaced."""
    for key in list(_idle_connections):
        if key[0] == url and (db := _idle_connections.pop(key, None)) is not None:
            db.close()


class Connection(dbapi.Connection):
    """Opens without a round trip, because Django connects for each request. Only a process's first connection waits for
    the cluster. `lock` returns the lock of the running `migrate`, if there is one."""

    def __init__(
        self,
        url: str,
        timeout: Any,
        detect_types: int,
        init_commands: Iterable[str],
        lock: Callable[[], MigrationLock | None],
    ) -> None:
        self._url, self._lock, self._is_unused = url, lock, False
        with sqlite_errors():
            if (idle := _idle_connections.get((url, timeout))) is None:
                idle = dbapi.Connection(BlockingSession(parse_url(url, timeout, _LEADER_TIMEOUT_S)))
            self._version = _idle_connections.setdefault((url, timeout), idle).sqlite_version_info
            super().__init__(BlockingSession(parse_url(url, timeout, _LEADER_TIMEOUT_S)), detect_types=detect_types)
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

    def is_usable(self) -> bool:
        """A connection survives a failover, but not the restoring of its cluster. In doubt, a new one costs nothing."""
        try:
            self._call(lambda session: session.db.query("SELECT 1", timeout=_HEALTH_CHECK_TIMEOUT_S))
        except sqlite3.Error:
            return False
        return not self.session.is_aborted

    def _run_script(self, script: str) -> None:
        self.session.fence = lock.fence() if (lock := self._lock()) else ""
        super()._run_script(script)

    def _execute(self, sql: str, rows: list[Parameters], syntax: Syntax) -> tuple[Result, int]:
        """The first statement follows a cluster that was restored from a backup, as opening a connection would."""
        lock, is_first, self._is_unused = self._lock(), self._is_unused, False
        if syntax.kind not in (Kind.READ, Kind.FOREIGN_KEYS, Kind.SETTING):
            self.session.fence = lock.fence() if lock else ""
        try:
            result, row_id = super()._execute(sql, rows, syntax)
        except sqlite3.OperationalError as error:
            if not (is_first and isinstance(cause := error.__cause__, ClusterMismatch) and cause.committed is False):
                raise
            forget_cluster(self._url)
            self._runner.replace_client()
            return self._execute(sql, rows, syntax)
        if lock and syntax.verb == "SELECT":
            lock.note_read(sql, rows, result)
        return result, row_id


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
