"""A connection for queries, on the bundled SQLite."""

from __future__ import annotations

from collections.abc import Callable

from ...._errors import Refused
from ...format import SessionQuery
from ..limits import Watchdog, WriteLimits
from ..queries import TOO_MUCH_MEMORY, KnownQuery, Reader, too_many_temporary_files
from . import native
from .library import Damaged, NeedsThread, Stopped


class PageReader(Reader):
    """A read-only connection to the committed file."""

    def __init__(
        self,
        connection: native.Reader,
        limits: WriteLimits,
        watchdog: Watchdog,
        on_damage: Callable[[Exception], object],
    ) -> None:
        self._connection, self._limits, self._watchdog, self._on_damage = connection, limits, watchdog, on_damage

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction

    def begin(self) -> int:
        return self._connection.begin()

    def run_on_loop(self, query: SessionQuery) -> bytes | None:
        try:
            return self._connection.query(query.sql, query.parameters, quick=True)
        except (NeedsThread, Stopped, Damaged):
            return None

    def run(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        with self._watchdog.watching(self._connection, must_stop) as watch:
            try:
                return self._connection.query(query.sql, query.parameters, None, self.read_index)
            except Damaged as error:
                self._on_damage(error)
                raise
            except Stopped as stopped:
                reasons = {
                    "max_write_memory": TOO_MUCH_MEMORY,
                    "max_write_bytes": too_many_temporary_files(self._limits),
                }
                raise Refused(reasons.get(stopped.reason, watch.reason), code="sqlite3.OperationalError") from None

    def inspect(self, query: SessionQuery) -> KnownQuery:
        # The library itself rejects a slow plan on the event loop.
        return KnownQuery(False, True, self._connection.tables_read(query.sql))

    def close(self) -> None:
        self._connection.close()
