"""Runs read-only SQL on committed data, with SQLite's built-in date and random functions.

A query first runs on a thread, under the authorizer and the watchdog. If it was quick there and its plan allows it
(`plans.py`), later runs use the event loop, and return to a thread if they fail or take too long.

A read transaction keeps its own connection, which sees one snapshot. If that connection is gone, or is on
another node, a new one can replace it as long as the data has not changed.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
import threading
import time
from collections.abc import Awaitable
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from ...._apply.faults import is_of_this_node
from ...._errors import Refused
from ...._util.threads import tell
from ..format import (
    CANCEL_PREFIX,
    CHANGES,
    ID_BYTES,
    PLACE,
    EncodedRows,
    SessionQuery,
    read_query,
    refusal_of,
    stale_snapshot,
)
from ..limits import Watchdog, WriteLimits, limit_values, resident_bytes, stopping_functions, written_bytes
from ..syntax import classify, with_numbered_parameters
from ..workers import Workers
from .file import BUSY_TIMEOUT_PRAGMA, DatabaseFile, connect
from .plans import LOOP_TIME_LIMIT_S, limit_time, plan_of
from .rules import QueryRules

#: The most that a node can send.
_MAX_RESULT_BYTES: Final = (64 << 20) - 4096
_MAX_THREADS: Final = 8
_MAX_READ_TRANSACTIONS: Final = 128
#: How long a read may take even if it keeps a full write-ahead log from being truncated.
_READ_GRACE_S: Final = 0.5
_MAX_KNOWN_QUERIES: Final = 4096
_MAX_KNOWN_SQL_LENGTH: Final = 16_384


class KnownQuery(NamedTuple):
    """What a run on a thread has shown about a query."""

    is_quick: bool
    #: Whether its plan allows the event loop.
    has_quick_plan: bool
    #: The tables that it reads. None if its result depends on anything else.
    tables: frozenset[str] | None


class Reader(NamedTuple):
    """A connection for queries on threads."""

    db: sqlite3.Connection
    rules: QueryRules
    #: In a read transaction, the log index of the state that it sees, and the `time.monotonic()` of its first read.
    read_index: int | None = None
    began: float = math.inf


def _rows(db: sqlite3.Connection, sql: str, parameters: Any, read_index: int | None = None) -> bytes:
    cursor = db.execute(
        sql if type(parameters) is dict or not parameters else with_numbered_parameters(sql), parameters
    )
    columns = [name for name, *_ in cursor.description or ()]
    rows = EncodedRows(_MAX_RESULT_BYTES)
    rows.take(cursor)
    return msgpack.encode((columns, rows.rows) if read_index is None else (columns, rows.rows, read_index))


class Queries:
    """Answers the queries of one node."""

    def __init__(self, file: DatabaseFile, limits: WriteLimits, watchdog: Watchdog, workers: Workers) -> None:
        self._file = file
        self._limits = limits
        self._watchdog = watchdog
        self._workers = workers
        self._threads = asyncio.Semaphore(_MAX_THREADS)
        #: The connection of the event loop. It has no authorizer, because it only repeats queries that have passed one.
        self._loop_db: sqlite3.Connection | None = None
        self._idle: list[Reader] = []
        #: The read transactions that are between queries, oldest first, each with the timer that ends it.
        self._transactions: dict[bytes, tuple[Reader, asyncio.TimerHandle]] = {}
        #: Replaced when the schema changes.
        self._known: dict[str, KnownQuery] = {}
        #: Reads that began before this `time.monotonic()` must end.
        self._oldest_read = -math.inf
        self._loop = asyncio.get_running_loop()
        self._closing = False

    def tables_of(self, sql: str) -> frozenset[str] | None:
        known = self._known.get(sql)
        return None if known is None else known.tables

    def schema_changed(self) -> None:
        """Closes the idle connections, because pragmas would describe the schema that they have cached."""
        for reader in self._idle:
            reader.db.close()
        if self._loop_db is not None:
            self._loop_db.close()
        self._known, self._idle, self._loop_db = {}, [], None

    def _connect(self) -> sqlite3.Connection:
        db = connect(self._file.path)
        db.executescript(f"PRAGMA query_only = ON; PRAGMA foreign_keys = ON; {BUSY_TIMEOUT_PRAGMA}")
        limit_values(db, max(self._limits.max_value_bytes, _MAX_RESULT_BYTES))
        return db

    def answer(self, data: bytes) -> bytes | Awaitable[bytes]:
        if data.startswith(CANCEL_PREFIX):
            id = data[len(CANCEL_PREFIX) :][:ID_BYTES]
            self._watchdog.cancel(id)
            self._end_transaction(id)
            return b""
        query = read_query(data)
        known = self._known.get(query.sql)
        if known is not None and known.is_quick and not query.in_transaction:
            try:
                self._loop_db = self._loop_db or self._connect()
                limit_time(self._loop_db, time.monotonic() + LOOP_TIME_LIMIT_S)
                return _rows(self._loop_db, query.sql, query.parameters)
            except sqlite3.Error:
                self._known[query.sql] = known._replace(is_quick=False)
        deadline = math.inf if query.seconds is None else time.monotonic() + query.seconds
        return (self._answer_in_transaction if query.in_transaction else self._answer_later)(query, deadline)

    async def _answer_later(self, query: SessionQuery, deadline: float) -> bytes:
        async with self._threads:
            known = self._known
            reader = self._idle.pop() if self._idle else None
            answer, found, reader = await self._workers.run(partial(self._answer_on_thread, reader, query, deadline))
        if known is self._known and not self._closing:
            self._idle.append(reader)
            if len(known) >= _MAX_KNOWN_QUERIES:
                del known[next(iter(known))]
            if len(query.sql) <= _MAX_KNOWN_SQL_LENGTH:
                known[query.sql] = found
        else:
            reader.db.close()
        return answer

    def _answer_on_thread(
        self, reader: Reader | None, query: SessionQuery, deadline: float
    ) -> tuple[bytes, KnownQuery, Reader]:
        reader = reader or Reader((new := self._connect()), QueryRules(new))
        try:
            started = time.thread_time()
            answer = self._run(reader, query, deadline)
            is_quick = time.thread_time() - started < LOOP_TIME_LIMIT_S / 2
            known = self._known.get(query.sql) or _inspect(reader.db, query.sql, query.parameters)
            return answer, known._replace(is_quick=is_quick and known.has_quick_plan), reader
        except BaseException:
            reader.db.close()
            raise

    def _run(self, reader: Reader, query: SessionQuery, deadline: float) -> bytes:
        limits, thread_id, began = self._limits, threading.get_native_id(), min(reader.began, time.monotonic())
        most_memory = resident_bytes() + limits.max_write_memory + 2 * _MAX_RESULT_BYTES
        most_written = 0  # set by the first check, which short queries never reach

        def check() -> str:
            nonlocal most_written
            if query.id and query.id in self._watchdog.cancelled:
                return "the query was cancelled"
            if self._closing or time.monotonic() > deadline:
                return "the query was not answered before its deadline"
            if began < self._oldest_read:
                return (
                    "the query was stopped, because the write-ahead log has exceeded "
                    f"max_wal_bytes={limits.max_wal_bytes}; retry with a shorter read, or raise that setting of SqliteStore"
                )
            written = written_bytes(thread_id)
            most_written = most_written or written + limits.max_write_bytes
            if written > most_written:
                return f"the query's temporary files exceeded max_write_bytes={limits.max_write_bytes}; ask for less"
            return "the query needs too much memory; ask for less" if resident_bytes() > most_memory else ""

        with self._watchdog.watching(reader.db, check) as watch, stopping_functions(watch):
            try:
                return _rows(reader.db, query.sql, query.parameters, reader.read_index)
            except (sqlite3.Error, sqlite3.Warning) as error:
                raise _error_of_query(error, reader.rules, watch.reason) from None

    def close(self) -> None:
        """Interrupts all queries."""
        self._closing = True
        self.schema_changed()
        self.end_transactions()

    # ---- read transactions -------------------------------------------------------------------------------------------

    async def _answer_in_transaction(self, query: SessionQuery, deadline: float) -> bytes:
        reader = self._take_transaction(query.id)
        if reader is not None and query.read_index not in (None, reader.read_index):
            reader.db.close()  # the first read was retried, and the client got the answer of another snapshot
            reader = None

        def run() -> tuple[Reader, bytes | Refused]:
            own = reader or self._begin_transaction(query)
            try:
                return own, self._run(own, query, deadline)
            except Refused as error:
                return own, error
            except BaseException:
                own.db.close()
                raise

        async with self._threads:
            reader, answer = await self._workers.run(run)
        # SQLite ends a transaction after some errors. If the first read fails, the client uses another id for the next.
        has_ended = not reader.db.in_transaction or (query.read_index is None and isinstance(answer, Refused))
        if has_ended or self._closing or query.id in self._watchdog.cancelled:
            reader.db.close()
        else:
            self._end_transaction(query.id)  # a retry of the query may have begun another
            if len(self._transactions) >= _MAX_READ_TRANSACTIONS:
                self._end_transaction(next(iter(self._transactions)))
            timer = asyncio.get_running_loop().call_later(self._limits.idle_timeout, self._end_transaction, query.id)
            self._transactions[query.id] = reader, timer
        if isinstance(answer, Refused):
            raise answer
        return answer

    def _begin_transaction(self, query: SessionQuery) -> Reader:
        db, read_index = self._connect(), query.read_index
        try:
            db.execute("BEGIN")
            ((applied,),) = db.execute(f"SELECT ifnull(max(applied), 0) FROM {PLACE}").fetchall()
            if read_index is not None and self._file.changed_at > read_index:
                raise stale_snapshot(
                    "its snapshot is gone, so roll back and retry. A node drops a snapshot after "
                    f"idle_timeout={self._limits.idle_timeout:g} seconds, or once its write-ahead log exceeds "
                    f"max_wal_bytes={self._limits.max_wal_bytes}"
                )
        except BaseException:
            db.close()
            raise
        read_index = max(applied, query.known_index) if read_index is None else read_index
        return Reader(db, QueryRules(db), read_index, time.monotonic())

    def _take_transaction(self, id: bytes) -> Reader | None:
        if id not in self._transactions:
            return None
        reader, timer = self._transactions.pop(id)
        timer.cancel()
        return reader

    def _end_transaction(self, id: bytes) -> None:
        if (reader := self._take_transaction(id)) is not None:
            reader.db.close()

    def end_transactions(self, began_before: float = math.inf) -> None:
        for id, (reader, _) in list(self._transactions.items()):
            if reader.began < began_before:
                self._end_transaction(id)

    def end_old_reads(self) -> None:
        """Ends all but the latest queries and read transactions. Thread-safe."""
        self._oldest_read = time.monotonic() - _READ_GRACE_S
        tell(self._loop, self.end_transactions, self._oldest_read)


def _inspect(db: sqlite3.Connection, sql: str, parameters: Any) -> KnownQuery:
    if classify(sql).verb not in ("SELECT", "VALUES"):
        return KnownQuery(False, False, None)
    plan = plan_of(db, sql if type(parameters) is dict else with_numbered_parameters(sql), parameters)
    tables = None
    if plan.root_pages is not None:
        pages = ", ".join(map(str, plan.root_pages))
        found = db.execute(f"SELECT tbl_name FROM sqlite_master WHERE rootpage IN ({pages})")
        tables = frozenset(name.lower() for (name,) in found)
        # SQLite, the library and virtual tables write some tables without telling the authorizer.
        virtual = db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage = 0").fetchall()
        hidden = ("sqlite_", "_raftify", *(f"{name.lower()}_" for (name,) in virtual))
        tables = None if any(name.startswith(hidden) for name in tables) else tables
    return KnownQuery(False, plan.is_quick, tables)


def _error_of_query(error: Exception, rules: QueryRules, interruption: str) -> Exception:
    if refused := rules.taken():
        return refused
    if interruption:
        return Refused(interruption, code="sqlite3.OperationalError")
    if str(error) == "attempt to write a readonly database":
        return Refused("a query cannot write; use execute(…) for this statement", code=CHANGES)
    return error if is_of_this_node(error) else refusal_of(error)
