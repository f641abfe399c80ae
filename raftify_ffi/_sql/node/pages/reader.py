"""A connection for queries, on the bundled SQLite."""

from collections.abc import Callable
from functools import partial
from typing import Final

from ...._errors import Refused
from ...format import RequestHeader, SessionQuery
from ..limits import Watchdog, WriteLimits
from ..queries import KnownQuery, Reader, stopped_by_limit
from ..transfers import Transfer, batch_bytes
from . import native
from .library import Damaged, NeedsThread, Stopped

#: Well below the size from which the pool counts a reply.
_SMALL_ANSWER_BYTES: Final = 128 << 10
#: Inspecting a query delays its answer, so it must not wait long for the pool.
_INSPECT_TIMEOUT_S: Final = 1.0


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
        #: Whether the pool may be counting an answer that it has returned.
        self._is_charged = False

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction

    def begin(self) -> int:
        with self._connection.ignoring_pool():  # nothing could end its wait, and it reads only the schema
            return self._connection.begin()

    def run_on_loop(self, query: SessionQuery) -> bytes | None:
        try:
            return self._query(query, quick=True)
        except NeedsThread, Stopped, Damaged:
            return None

    def run(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        return self._watched(partial(self._query, query), must_stop)

    def fetch(self, transfer: Transfer, header: RequestHeader, must_stop: Callable[[], str]) -> bytes:
        self.transfer = None
        fetch = partial(self._connection.fetch, batch_bytes(header), self.read_index)
        return self._reply(transfer, self._watched(fetch, must_stop))

    def _query(self, query: SessionQuery, *, quick: bool = False) -> bytes:
        self.transfer, size = None, batch_bytes(query.header)
        answer = self._connection.query(
            query.sql, query.parameters, None, self.read_index, quick=quick, batch_bytes=size
        )
        return answer if size is None else self._reply(Transfer(self._limits), answer)

    def _reply(self, transfer: Transfer, answer: bytes) -> bytes:
        reply = transfer.reply(answer, self._connection.has_more_rows)
        self.transfer = None if transfer.header is None else transfer
        return reply

    def _watched(self, read: Callable[[], bytes], must_stop: Callable[[], str]) -> bytes:
        with self._watchdog.watching(self._connection, must_stop) as watch:
            try:
                answer = read()
                self._is_charged |= len(answer) > _SMALL_ANSWER_BYTES
                return answer
            except Damaged as error:
                self._on_damage(error)
                raise
            except Stopped as stopped:
                reason = stopped_by_limit(self._limits, stopped.reason) or watch.reason
                raise Refused(reason, code="sqlite3.OperationalError") from None

    def delivered(self) -> None:
        if self._is_charged:
            self._connection.delivered(0 if self.transfer is None else self.transfer.kept_bytes)
            self._is_charged = self.transfer is not None

    def inspect(self, query: SessionQuery) -> KnownQuery:
        # The library itself rejects a slow plan on the event loop.
        try:
            return KnownQuery(False, True, self._connection.tables_read(query.sql, _INSPECT_TIMEOUT_S))
        except Stopped:
            return KnownQuery(False, True, None)

    def close(self) -> None:
        self._connection.close()
