"""A connection for queries, with SQLite's built-in date and random functions."""

import sqlite3
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from msgspec import msgpack

from ..._apply.faults import is_node_fault
from ..._errors import Refused
from ..commands import read_parameters
from ..errors import QUERY_WRITES, refusal_of
from ..format import OWN_TABLE, SessionQuery
from ..node.limits import Watchdog, WriteLimits
from ..node.queries import KnownQuery, Reader, stopped_by_limit
from ..syntax import classify
from .budget import EncodedRows, QueryMemory, limit_values, resident_bytes, stopping_functions, written_bytes
from .file import BUSY_TIMEOUT_PRAGMA, connect
from .plans import LOOP_TIME_LIMIT_S, limit_time, plan_of
from .rules import QueryRules
from .sql_text import with_numbered_parameters

#: The most that a node can send.
MAX_RESULT_BYTES: Final = (64 << 20) - 4096


class StatementReader(Reader):
    """A read-only connection of `sqlite3`."""

    def __init__(self, path: Path, limits: WriteLimits, watchdog: Watchdog, memory: QueryMemory) -> None:
        self._limits, self._watchdog, self._memory = limits, watchdog, memory
        self._db = db = connect(path)
        db.executescript(f"PRAGMA query_only = ON; PRAGMA foreign_keys = ON; {BUSY_TIMEOUT_PRAGMA}")
        limit_values(db, max(limits.max_value_bytes, MAX_RESULT_BYTES))
        #: The connection of the event loop has none, because it only repeats queries that have passed them.
        self._rules: QueryRules | None = None

    @property
    def in_transaction(self) -> bool:
        return self._db.in_transaction

    def begin(self) -> int:
        self._db.execute("PRAGMA cache_size = -128")  # in KiB, because many read transactions can be open
        self._db.execute("BEGIN")
        ((applied,),) = self._db.execute(f"SELECT ifnull(max(applied), 0) FROM {OWN_TABLE}").fetchall()
        return int(applied)

    def run_on_loop(self, query: SessionQuery) -> bytes | None:
        try:
            limit_time(self._db, time.monotonic() + LOOP_TIME_LIMIT_S)
            return _rows(self._db, query, EncodedRows(MAX_RESULT_BYTES))
        except sqlite3.Error:
            return None

    def run(self, query: SessionQuery, must_stop: Callable[[], str]) -> bytes:
        self._rules = self._rules or QueryRules(self._db)
        limits, thread_id = self._limits, threading.get_native_id()
        rows, before = EncodedRows(MAX_RESULT_BYTES), resident_bytes()
        most_memory = before + limits.max_write_memory + 2 * MAX_RESULT_BYTES
        most_written = 0  # set by the first check, which short queries never reach

        def check() -> str:
            nonlocal most_written
            if reason := must_stop():
                return reason
            written = written_bytes(thread_id)
            most_written = most_written or written + limits.max_write_bytes
            if written > most_written:
                return stopped_by_limit(limits, "max_write_bytes")
            if self._memory.must_stop(rows, resident := resident_bytes()):
                return stopped_by_limit(limits, "max_pool_memory")
            return stopped_by_limit(limits, "max_write_memory") if resident > most_memory else ""

        with (
            self._memory.counting(rows, before),
            self._watchdog.watching(self._db, check) as watch,
            stopping_functions(watch),
        ):
            try:
                return _rows(self._db, query, rows, self.read_index)
            except (sqlite3.Error, sqlite3.Warning) as error:
                raise _error_of_query(error, self._rules, watch.reason) from None

    def inspect(self, query: SessionQuery) -> KnownQuery:
        return _inspect(self._db, query.sql, read_parameters(query))

    def close(self) -> None:
        self._db.close()


def _rows(db: sqlite3.Connection, query: SessionQuery, rows: EncodedRows, read_index: int | None = None) -> bytes:
    sql, parameters = query.sql, read_parameters(query)
    cursor = db.execute(
        sql if type(parameters) is dict or not parameters else with_numbered_parameters(sql), parameters
    )
    columns = [name for name, *_ in cursor.description or ()]
    rows.take(cursor)
    return msgpack.encode((columns, rows.rows) if read_index is None else (columns, rows.rows, read_index))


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
    if refused := rules.take_refusal():
        return refused
    if interruption:
        return Refused(interruption, code="sqlite3.OperationalError")
    if str(error) == "attempt to write a readonly database":
        return Refused("a query cannot write; use execute(…) for this statement", code=QUERY_WRITES)
    return error if is_node_fault(error) else refusal_of(error)
