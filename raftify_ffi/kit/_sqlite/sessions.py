"""The state of an SQLite connection, kept in the client: its transaction, savepoints and pragmas.

The DB-API module and the SQL shell pass every statement through a `Session`, including `BEGIN` and `COMMIT`.

- Outside a transaction, a read is a linearizable query and takes no lock.
- A transaction takes the write lock at its first write. Its earlier reads see one snapshot on a node. As in SQLite, it
  cannot write once that snapshot is out of date, so it is serializable.
- If the cluster ends a transaction, every statement fails until the caller ends it too. The rest of its statements can
  therefore never commit on their own.
- The nodes know `changes()` only within a transaction. Until its first write, statements get the session's value.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from ..._client.caller import caller_of
from ..._client.client import RaftServiceClient
from ..._client.loop_thread import ProcessThreads
from ..._errors import Refused
from ..._model.reentrancy import refuse_inside_store
from ..._model.tls import TlsConfig
from .calls import calls_of
from .database import Database
from .dumps import quoted
from .format import (
    ID_BYTES,
    NO_QUERY,
    Begin,
    Parameters,
    Rows,
    read_indexed_rows,
    read_rows,
    write_query,
    write_session_query,
)
from .syntax import SETTING_PRAGMAS, Kind, classify, pin_changes, unpin_changes, words_of
from .transactions import SqlTransaction, cancel_sql

T = TypeVar("T")

#: Taking even a free lock needs a round trip to the leader.
_MIN_LOCK_TIMEOUT_S: Final = 1.0
#: Boolean pragmas that belong to a connection.
_FLAGS: Final = ("foreign_keys", "read_uncommitted", *SETTING_PRAGMAS)
#: Pragmas that tune access to a local file. Applications set them on connecting, and the nodes have their own values.
_TUNING: Final = frozenset(
    (
        *("busy_timeout", "cache_size", "journal_mode", "journal_size_limit", "mmap_size", "synchronous"),
        *("temp_store", "wal_autocheckpoint"),
    )
)
_QUOTES: Final = "'\"`[]"
#: Matches the words of a valid savepoint statement whose name is simple.
_SAVEPOINT: Final = re.compile(
    r"""(?:SAVEPOINT|(?:RELEASE|ROLLBACK (?:TRANSACTION )?TO)(?: SAVEPOINT)?) (["'`]?)[A-Z_]\w*\1""", re.ASCII
)


@dataclass
class Settings:
    """The settings of a session. A forked child inherits them."""

    addrs: Sequence[str]
    tls: TlsConfig | None = None
    lock_timeout: float = 5.0
    statement_timeout: float = 60.0
    #: The boolean pragmas that are on.
    flags: set[str] = field(default_factory=set)
    #: Whether a new session has an open transaction.
    starts_in_transaction: bool = False


def _error(message: str, kind: str = "OperationalError") -> Refused:
    return Refused(message, code=f"sqlite3.{kind}", committed=False)


class Session:
    """One connection to the database. It owns its client."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self._client = RaftServiceClient(*settings.addrs, tls=settings.tls)
        self._caller = caller_of(self._client)
        self.db = Database(self._caller)
        self.in_transaction = settings.starts_in_transaction
        self.last_row_id = 0
        #: The number of rows that the latest DML changed, and whether it ran in the open transaction.
        self._changes = 0
        self._has_written = False
        #: The open transaction, once it has the write lock.
        self._tx: SqlTransaction | None = None
        #: The id and log index of the snapshot that it reads until then.
        self._snapshot: tuple[bytes, int] | None = None
        #: The names of its savepoints, and whether releasing the first one commits it.
        self._savepoints: list[str] = []
        self._began_with_savepoint = False
        self._one_at_a_time = asyncio.Lock()

    async def execute(self, sql: str, rows: Sequence[Parameters] = ((),), *, begins: bool = False) -> Rows:
        """Runs a statement once for each row of parameters. If `begins` is set, DML begins a transaction."""
        kind, verb, _ = classify(sql)
        async with self._one_at_a_time:
            if kind is Kind.BEGIN:
                if self.in_transaction:
                    raise _error("cannot start a transaction within a transaction")
                if {"IMMEDIATE", "EXCLUSIVE"}.intersection(words_of(sql)):
                    await self._locked()
                self.in_transaction = True
                return Rows()
            if kind in (Kind.COMMIT, Kind.ROLLBACK):
                if not self.in_transaction:
                    raise _error(f"cannot {kind.name.lower()} - no transaction is active")
                await (self._commit() if kind is Kind.COMMIT else self._rollback())
                return Rows()
            if verb == "PRAGMA" and (answer := await self._pragma(sql)) is not None:
                return answer
            if kind is Kind.SAVEPOINT:
                return await self._savepoint(sql, verb)
            is_pinned = kind in (Kind.READ, Kind.WRITE) and len(rows) == 1 and not self._has_written
            sent = pin_changes(sql, self._changes) if is_pinned else sql
            result = await self._statement(sent, rows, kind, begins)
            if sent != sql:
                result.columns = tuple(map(unpin_changes, result.columns))
            return result

    async def _statement(self, sql: str, rows: Sequence[Parameters], kind: Kind, begins: bool) -> Rows:
        # Only the write connection can have this session's last row id.
        if kind is Kind.READ and self._tx is None and "last_insert_rowid" not in sql.lower():
            return await self._query(sql, rows[0])
        if self.in_transaction:
            return await self._run(sql, rows)
        if begins and kind is Kind.WRITE:
            try:
                return await self._run(sql, rows)
            except Refused as error:
                # As in `sqlite3`, invalid SQL begins no transaction, so its caller need not release the write lock.
                if error.code == "sqlite3.OperationalError" and len(rows) == 1:
                    await self._rollback()
                raise
        try:
            result = await self._run(sql, rows)
            await self._commit()
            return result
        finally:
            await self._rollback()

    async def end_and_begin(self, sql: str) -> None:
        """Runs `COMMIT` or `ROLLBACK`, and begins the next transaction. It does so after a failed commit too, so that
        later statements never commit on their own."""
        was_open = self.in_transaction
        try:
            await self.execute(sql)
        finally:
            self.in_transaction |= was_open

    async def commit(self) -> None:
        """Commits the open transaction, if there is one."""
        async with self._one_at_a_time:
            await self._commit()

    async def rollback(self) -> None:
        """Rolls back the open transaction, if there is one."""
        async with self._one_at_a_time:
            await self._rollback()

    async def close(self) -> None:
        try:
            await self._rollback()
        finally:
            await self._client.close()

    async def _query(self, sql: str, parameters: Parameters) -> Rows:
        timeout = self.settings.statement_timeout
        id, read_index = self._snapshot or (os.urandom(ID_BYTES), None)
        known_index = 0
        if self.in_transaction and read_index is None:
            known_index = (await self._caller.ask(write_query("SELECT 1", (), timeout), None, timeout)).index
        query = write_session_query(id, sql, parameters, timeout, self.in_transaction, read_index, known_index)
        try:
            answer = await self._caller.ask(query, None, timeout)
        except asyncio.CancelledError:
            if read_index is not None:  # a node rejects later queries with a cancelled id
                self._snapshot = os.urandom(ID_BYTES), read_index
            await cancel_sql(self._caller, id)
            raise
        except Refused as error:
            if not str(error).startswith(NO_QUERY):
                raise
            # The node runs an older release.
            if self.in_transaction:
                return await self._run(sql, [parameters])
            return await self.db.query(sql, parameters, timeout=timeout)
        if not self.in_transaction:
            return read_rows(answer.data)
        found, index = read_indexed_rows(answer.data)
        self._snapshot = id, index
        return found

    async def _end_snapshot(self) -> None:
        snapshot, self._snapshot = self._snapshot, None
        if snapshot is not None:
            await cancel_sql(self._caller, snapshot[0])

    async def _locked(self) -> SqlTransaction:
        if self._tx is None:
            flags, timeout = self.settings.flags, max(self.settings.lock_timeout, _MIN_LOCK_TIMEOUT_S)
            options = Begin("foreign_keys" in flags, self.last_row_id, self._snapshot and self._snapshot[1])
            tx = await SqlTransaction(self._caller, calls_of(self._caller).gate, options, timeout)
            pending = [f"PRAGMA {name} = ON" for name in sorted(flags.intersection(SETTING_PRAGMAS))]
            pending += [f"SAVEPOINT {quoted(name)}" for name in self._savepoints]
            self._tx, self.in_transaction = tx, True
            if pending:
                await tx.executescript(";".join(pending), timeout=self.settings.statement_timeout)
        elif not self._tx.active:
            raise _error("the transaction was rolled back after an earlier error; end it with a rollback, and retry it")
        return self._tx

    async def _run(self, sql: str, rows: Sequence[Parameters]) -> Rows:
        tx, is_write = await self._locked(), classify(sql).kind is Kind.WRITE and bool(rows)
        try:
            result = await tx.executemany(sql, rows, timeout=self.settings.statement_timeout)
        except Refused as error:
            if error.code == "sqlite3.IntegrityError":
                self._changes, self._has_written = 0, True
                if not tx.active:  # the SQL asked for it, with OR ROLLBACK
                    await self._rollback()
            raise
        if is_write:  # only the total of several runs is known
            self._changes, self._has_written = result.rowcount if len(rows) == 1 else min(result.rowcount, 1), True
        if result.lastrowid is not None:
            self.last_row_id = result.lastrowid
        return result

    async def _commit(self) -> None:
        try:
            if self._tx is not None:
                await self._tx.commit(timeout=self.settings.statement_timeout)
        finally:
            if self._tx is None or not self._tx.active:  # a deferred foreign key leaves it open
                await self._rollback()

    async def _rollback(self) -> None:
        tx, self._tx, self._savepoints, self.in_transaction = self._tx, None, [], False
        self._began_with_savepoint = self._has_written = False
        try:
            if tx is not None:
                self.settings.flags.discard("defer_foreign_keys")
                await tx.rollback()
        finally:
            await self._end_snapshot()

    async def _savepoint(self, sql: str, verb: str) -> Rows:
        words = list(words_of(sql))
        name, names, was_open = words[-1].strip(_QUOTES), self._savepoints, self.in_transaction
        if verb == "RELEASE" and self._began_with_savepoint and names[:1] == [name] and names.count(name) == 1:
            await self._commit()
            return Rows()
        # Before the first write, savepoints are only recorded. SQLite judges anything unusual.
        if (
            self._tx is not None
            or not _SAVEPOINT.fullmatch(" ".join(words))
            or (verb != "SAVEPOINT" and name not in names)
        ):
            try:
                await self._run(sql, [()])
            except BaseException:
                if not was_open:
                    await self._rollback()
                raise
        if verb == "SAVEPOINT":
            names.append(name)
            self.in_transaction, self._began_with_savepoint = True, self._began_with_savepoint or not was_open
        elif name in names:
            latest = len(names) - 1 - names[::-1].index(name)
            del names[latest + (verb == "ROLLBACK") :]
        return Rows()

    async def _pragma(self, sql: str) -> Rows | None:
        """Answers a pragma that belongs to the connection. Returns None for any other."""
        words = [word.strip(_QUOTES).lower() for word in islice(words_of(sql), 1, 8)]
        name, *rest = (words[2:] if words[1:2] == ["."] else words) or [""]
        if name in _TUNING and rest:
            return Rows([("wal",)], [name]) if name == "journal_mode" else Rows()
        if name not in _FLAGS or len(rest) == 1 or rest[2:] not in ([], [")"]):
            return None
        flags = self.settings.flags
        if not rest:
            return Rows([(int(name in flags),)], [name])
        if name == "foreign_keys" and self.in_transaction:  # SQLite ignores this too
            return Rows()
        if name in SETTING_PRAGMAS and self._tx is not None:
            await self._run(sql, [()])
        is_on = rest[1] in ("on", "yes", "true") or (rest[1].isdecimal() and bool(rest[1].strip("0")))
        (flags.add if is_on else flags.discard)(name)
        return Rows()


class BlockingSession:
    """Runs a `Session` on a thread. A forked child gets a new one, without the parent's transaction.

    Unlike `BlockingClient`, it may block a running event loop, because applications do that with `sqlite3`.
    """

    def __init__(self, settings: Settings) -> None:
        self._threads = ProcessThreads(partial(Session, settings))

    @property
    def session(self) -> Session:
        return self._threads.here().subject

    def call(self, work: Callable[[Session], Awaitable[T]]) -> T:
        refuse_inside_store("an SQL connection")
        return self._threads.here().call(work)

    async def call_async(self, work: Callable[[Session], Awaitable[T]]) -> T:
        """Like `call`, for any event loop. A pooled connection may outlive the loop that opened it."""
        thread = self._threads.here()

        async def run() -> T:
            return await work(thread.subject)

        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(run(), thread.started_loop()))

    def close(self, *, wait: bool = True) -> None:
        thread = self._threads.here()
        thread.end()
        if wait:
            thread.join()
