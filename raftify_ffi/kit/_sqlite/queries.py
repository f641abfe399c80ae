"""Runs read-only SQL on committed data, with SQLite's built-in date and random functions.

A query first runs on a thread, under the authorizer and the watchdog. If it was quick there and its plan allows it
(`plans.py`), later runs use the event loop, and return to a thread if they fail or take too long.
"""

from __future__ import annotations

import asyncio
import math
import sqlite3
import time
from collections.abc import Awaitable
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from ..._apply.faults import is_of_this_node
from ..._errors import Refused
from .file import BUSY_TIMEOUT_PRAGMA, connect
from .format import EncodedRows, read_query, refusal_of
from .limits import Watchdog, WriteLimits, limit_values, resident_bytes
from .plans import LOOP_TIME_LIMIT_S, limit_time, plan_of
from .rules import CHANGES, QueryRules
from .syntax import classify, with_numbered_parameters
from .workers import Workers

#: The most that a node can send.
_MAX_RESULT_BYTES: Final = (64 << 20) - 4096
_MAX_THREADS: Final = 8
_MAX_KNOWN_QUERIES: Final = 4096
_MAX_KNOWN_SQL_LENGTH: Final = 16_384


class KnownQuery(NamedTuple):
    """What a run on a thread has shown about a query."""

    is_quick: bool
    #: Whether its plan allows the event loop.
    has_quick_plan: bool
    #: The tables that it reads. None if its result depends on anything else.
    tables: frozenset[str] | None


def _rows(db: sqlite3.Connection, sql: str, parameters: Any) -> bytes:
    cursor = db.execute(
        sql if type(parameters) is dict or not parameters else with_numbered_parameters(sql), parameters
    )
    columns = [name for name, *_ in cursor.description or ()]
    rows = EncodedRows(_MAX_RESULT_BYTES)
    rows.take(cursor)
    return msgpack.encode((columns, rows.rows))


class Queries:
    """Answers the queries of one node."""

    def __init__(self, path: Path, limits: WriteLimits, watchdog: Watchdog, workers: Workers) -> None:
        self._path = path
        self._limits = limits
        self._watchdog = watchdog
        self._workers = workers
        self._threads = asyncio.Semaphore(_MAX_THREADS)
        #: The connection of the event loop. It has no authorizer, because it only repeats queries that have passed one.
        self._loop_db: sqlite3.Connection | None = None
        self._idle: list[tuple[sqlite3.Connection, QueryRules]] = []
        #: Replaced when the schema changes.
        self._known: dict[str, KnownQuery] = {}
        self._closing = False

    def tables_of(self, sql: str) -> frozenset[str] | None:
        known = self._known.get(sql)
        return None if known is None else known.tables

    def schema_changed(self) -> None:
        """Closes the idle connections, because pragmas would describe the schema that they have cached."""
        for db, _ in self._idle:
            db.close()
        if self._loop_db is not None:
            self._loop_db.close()
        self._known, self._idle, self._loop_db = {}, [], None

    def _connect(self) -> sqlite3.Connection:
        db = connect(self._path)
        db.executescript(f"PRAGMA query_only = ON; PRAGMA foreign_keys = ON; {BUSY_TIMEOUT_PRAGMA}")
        limit_values(db, max(self._limits.max_value_bytes, _MAX_RESULT_BYTES))
        return db

    def answer(self, data: bytes) -> bytes | Awaitable[bytes]:
        sql, parameters, seconds = read_query(data)
        known = self._known.get(sql)
        if known is not None and known.is_quick:
            try:
                self._loop_db = self._loop_db or self._connect()
                limit_time(self._loop_db, time.monotonic() + LOOP_TIME_LIMIT_S)
                return _rows(self._loop_db, sql, parameters)
            except sqlite3.Error:
                self._known[sql] = known._replace(is_quick=False)
        return self._answer_later(sql, parameters, math.inf if seconds is None else time.monotonic() + seconds)

    async def _answer_later(self, sql: str, parameters: Any, deadline: float) -> bytes:
        async with self._threads:
            known = self._known
            reader = self._idle.pop() if self._idle else None
            answer, found, reader = await self._workers.run(
                partial(self._answer_on_thread, reader, sql, parameters, deadline)
            )
        if known is self._known and not self._closing:
            self._idle.append(reader)
            if len(known) >= _MAX_KNOWN_QUERIES:
                del known[next(iter(known))]
            if len(sql) <= _MAX_KNOWN_SQL_LENGTH:
                known[sql] = found
        else:
            reader[0].close()
        return answer

    def _answer_on_thread(
        self, reader: tuple[sqlite3.Connection, QueryRules] | None, sql: str, parameters: Any, deadline: float
    ) -> tuple[bytes, KnownQuery, tuple[sqlite3.Connection, QueryRules]]:
        db, rules = reader or ((new := self._connect()), QueryRules(new))
        most_memory = resident_bytes() + self._limits.max_write_memory + 2 * _MAX_RESULT_BYTES

        def check() -> str:
            if self._closing or time.monotonic() > deadline:
                return "the query was not answered before its deadline"
            return "the query needs too much memory; ask for less" if resident_bytes() > most_memory else ""

        try:
            with self._watchdog.watching(db, check) as watch:
                started = time.thread_time()
                try:
                    answer = _rows(db, sql, parameters)
                except (sqlite3.Error, sqlite3.Warning) as error:
                    raise _error_of_query(error, rules, watch.reason) from None
            is_quick = time.thread_time() - started < LOOP_TIME_LIMIT_S / 2
            known = self._known.get(sql) or _inspect(db, sql, parameters)
            return answer, known._replace(is_quick=is_quick and known.has_quick_plan), (db, rules)
        except BaseException:
            db.close()
            raise

    def close(self) -> None:
        """Interrupts all queries."""
        self._closing = True
        self.schema_changed()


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
