"""Runs read-only SQL.

Queries see committed data. A quick query runs directly on the event loop; a slower one is restarted on a thread, with
its own connection. Queries use SQLite's built-in date and random functions.

SQLite cannot be interrupted while it counts or checks a whole table, so a query may block the event loop for longer
once. After that it runs on threads until it finishes quickly there.
"""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
import time
from collections.abc import Awaitable
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import msgpack

from ..._apply.faults import is_of_this_node
from ..._errors import Refused
from ..._util.threads import in_thread
from .file import connect
from .format import EncodedRows, read_query, refusal_of
from .rules import CHANGES, QueryRules

#: How many seconds a query may block the event loop, and the number of SQLite steps between checks of the clock.
_QUICK: Final = 0.005
_LOOK: Final = 10_000
#: A query that blocked the event loop too long stays on threads for at least this multiple of the time it took.
_AWAY: Final = 1000
#: The maximum size of a result in bytes, which is the most that a node can send.
_ANSWER: Final = (64 << 20) - 4096
#: The maximum number of queries running on threads.
_THREADS: Final = 8


class TooLong(Exception):
    """The query has exceeded its time limit."""


class Reader:
    """A connection that answers queries, one at a time."""

    def __init__(self, path: Path) -> None:
        self._db = connect(path)
        self._db.execute("PRAGMA query_only = ON")
        self._db.execute("PRAGMA busy_timeout = 1000")
        self._rules = QueryRules(self._db)
        self._ends = 0.0
        self.closing = False
        self._db.set_progress_handler(self._is_late, _LOOK)
        #: Not read before the first query, because a connection that has read slows down the first restore.
        self._schema_version: int | None = None

    def has_stale_schema(self) -> bool:
        """Returns whether the schema has changed since the first call.

        SQLite notices that only when a statement reads a table. Until then, pragmas and `EXPLAIN` describe the
        schema that the connection has cached.
        """
        self._ends = float("inf")
        version: int = self._db.execute("PRAGMA schema_version").fetchone()[0]
        if self._schema_version is None:
            self._schema_version = version
        return version != self._schema_version

    def _is_late(self) -> bool:
        return self.closing or time.monotonic() > self._ends

    def _look(self) -> None:
        if self._is_late():
            raise TooLong

    def answer(self, sql: str, parameters: Any, ends: float) -> bytes:
        """Returns the encoded result. Raises `TooLong` if the query is still running at time `ends`."""
        self._ends = ends
        try:
            cursor = self._db.execute(sql, parameters)
            columns = [name for name, *_ in cursor.description or ()]
            rows = EncodedRows(_ANSWER)
            rows.take(cursor, self._look)
        except sqlite3.Error as error:
            if refused := self._rules.taken():
                raise refused from None
            if str(error) == "interrupted":
                raise TooLong from None
            if str(error) == "attempt to write a readonly database":
                raise Refused("a query changes nothing; use execute(…) for this one", code=CHANGES) from None
            if is_of_this_node(error):
                raise
            raise refusal_of(error) from None
        return msgpack.encode((columns, rows.rows))

    def close(self) -> None:
        self._db.close()


class Queries:
    """Answers the queries of one node."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._quick = Reader(path)
        self._threads = asyncio.Semaphore(_THREADS)
        #: The connections that threads use.
        self._slow: set[Reader] = set()
        self._closing = False
        #: Queries that were too slow for the event loop, each with the time until which it must run on threads. It may
        #: be quick later, with other parameters or on a less busy machine.
        self._long: dict[str, float] = {}

    def answer(self, data: bytes) -> bytes | Awaitable[bytes]:
        sql, parameters, seconds = read_query(data)
        if sql not in self._long:
            while self._quick.has_stale_schema():
                stale, self._quick = self._quick, Reader(self._path)
                stale.close()
            begun = time.monotonic()
            try:
                return self._quick.answer(sql, parameters, begun + _QUICK)
            except TooLong:
                pass
            finally:
                took = time.monotonic() - begun
                if took > _QUICK:
                    self._long[sql] = begun + _AWAY * took
                    if len(self._long) > 256:
                        del self._long[next(iter(self._long))]
        return self._on_thread(sql, parameters, seconds)

    async def _on_thread(self, sql: str, parameters: Any, seconds: float | None) -> bytes:
        ends = float("inf") if seconds is None else time.monotonic() + seconds
        async with self._threads:
            answer, work = await in_thread(partial(self._answer_slowly, sql, parameters, ends))
        if work < _QUICK and time.monotonic() >= self._long.get(sql, float("inf")):
            del self._long[sql]
        return answer

    def _answer_slowly(self, sql: str, parameters: Any, ends: float) -> tuple[bytes, float]:
        """Returns the result, and the CPU time that it took."""
        reader = Reader(self._path)
        self._slow.add(reader)
        begun = time.thread_time()
        try:
            reader.closing = self._closing
            return reader.answer(sql, parameters, ends), time.thread_time() - begun
        except TooLong:
            raise Refused("the query was not answered before its deadline", code="sqlite3.OperationalError") from None
        finally:
            self._slow.discard(reader)
            reader.close()

    def close(self) -> None:
        """Interrupts all queries."""
        self._closing = True
        for reader in list(self._slow):
            reader.closing = True
        with contextlib.suppress(sqlite3.Error):
            self._quick.close()
