"""The state of an SQLite connection, kept in the client: its transaction, savepoints and pragmas.

The DB-API module and the SQL shell pass every statement through a `Session`, including `BEGIN` and `COMMIT`.

- Outside a transaction, a read is a linearizable query and takes no lock.
- A transaction takes the write lock at its first write. Its earlier reads see one snapshot on a node. As in SQLite, it
  cannot write once that snapshot is out of date, so it is serializable.
- A transaction is *aborted* if it ends without a successful commit or the caller's rollback. Every statement and every
  commit then fails until the caller rolls back. So the rest of its statements never commit on their own, and a repeated
  commit never reports success.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from ..._calls.caller import Caller
from ..._errors import Closed, RaftError, Refused
from ..._model.credentials import Credentials
from ..._util.cancel_scope import Interrupter
from ..commands import write_command, write_query, write_session_query, write_statement
from ..controls import Savepoints
from ..errors import failed_statement, mark_retryable, may_replay, sql_error
from ..format import (
    ID_BYTES,
    Action,
    Begin,
    Parameters,
    Rows,
    read_answers,
    read_indexed_rows,
    read_rows,
    split_counters,
    write_request,
)
from ..syntax import CONTROL_VERBS, SETTING_PRAGMAS, Kind, Syntax, classify, parse_control
from ..tokens import quoted, words_of
from .attempts import cancel_sql, request_header
from .calls import calls_of
from .counters import SessionCounters, unpinned
from .database import Database
from .like import CaseSensitiveLike
from .pragmas import connection_pragma, run_pragma
from .queries import QueryTransfer
from .results import Result, in_memory
from .transactions import SessionTransaction, abort, execute_in_batches

#: Taking even a free lock needs a round trip to the leader.
_MIN_LOCK_TIMEOUT_S: Final = 1.0
#: A larger statement does not travel with `BEGIN`, because it may have to be retried.
_MAX_FIRST_STATEMENT_BYTES: Final = 64 << 10
_MAX_UNSENT: Final = 64
_MAX_BUSY_TIMEOUT_MS: Final = (1 << 31) - 1


@dataclass
class Settings:
    """The settings of a session. A forked child inherits them."""

    addrs: Sequence[str]
    credentials: Credentials = field(default_factory=Credentials)
    lock_timeout: float = 5.0
    statement_timeout: float = 60.0
    #: The values of the connection's pragmas (`pragmas.py`). Any other has its default.
    pragmas: dict[str, int] = field(default_factory=dict)
    #: Whether a new session has an open transaction.
    starts_in_transaction: bool = False
    #: Whether the session is read-only, and its queries are stale reads.
    is_stale: bool = False
    #: The address of the node on this host, on whose file queries run (`local/`).
    local: str | None = None
    #: For how many seconds calls wait for a cluster without a leader. With None, each waits until its own deadline.
    leader_timeout: float | None = None


def _read_only() -> Refused:
    data = {"sqlite_errorcode": 8, "sqlite_errorname": "SQLITE_READONLY"}
    return sql_error("attempt to write a readonly database", data=data)


def _first_command(sql: str, rows: Sequence[Parameters], syntax: Syntax) -> bytes:
    """Returns the command to send with `BEGIN`, if any. SQLite cannot interrupt DDL or the clearing of a whole table,
    so those could outlast the deadline for the lock."""
    kind, verb, _ = syntax
    if kind is not Kind.WRITE or len(rows) != 1 or (verb == "DELETE" and "WHERE" not in words_of(sql)):
        return b""
    command = write_statement(sql, rows[0])
    return command if len(command) <= _MAX_FIRST_STATEMENT_BYTES else b""


class Session:
    """One connection to the database. Several can share a client."""

    def __init__(self, settings: Settings, caller: Caller) -> None:
        self.settings = settings
        self._caller = caller
        self.db = Database(self._caller)
        self.in_transaction = settings.starts_in_transaction
        #: Whether a conflict with `OR ROLLBACK` aborts the open transaction. Otherwise it just ends, as in `sqlite3`.
        self.aborts_on_conflict = False
        #: A statement that begins every write transaction, which fails unless that changes a row. Such a transaction is
        #: never idle, because other processes take a free write lock as a sign that this one has died.
        self.fence = ""
        self.counters = SessionCounters()
        #: The open transaction, once it has the write lock.
        self._tx: SessionTransaction | None = None
        #: The id and log index of the snapshot that it reads until then.
        self._snapshot: tuple[bytes, int] | None = None
        #: Its savepoints, and whether releasing the first one commits it.
        self._savepoints = Savepoints()
        self._began_with_savepoint = False
        self._one_at_a_time = asyncio.Lock()
        #: The `SAVEPOINT` and `RELEASE` statements that the leader has not seen yet. They matter only for the next write.
        self._unsent: list[str] = []
        #: With it, `close` interrupts the running call.
        self._closing = Interrupter()

    @property
    def is_aborted(self) -> bool:
        """Whether the open transaction has ended on the cluster, so that it can only be rolled back."""
        return self._tx is not None and not self._tx.active

    @property
    def total_changes(self) -> int:
        """The number of rows that the session has changed. Any thread may read it."""
        if (tx := self._tx) is not None:
            tx.note_total_read()
            if (reported := tx.counters) is not None:  # a replay may have changed it since the latest call
                return reported.total_changes
        return self.counters.total_changes

    async def _exclusively[T](self, work: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Runs one call at a time."""
        await self._one_at_a_time.acquire()
        try:
            if self._closing.error is not None:
                raise Closed("the connection is closed")
            with self._closing:
                return await work(*arguments)
        finally:
            self._one_at_a_time.release()

    async def execute(self, sql: str, rows: Sequence[Parameters] = ((),), *, begins: bool = False) -> Rows:
        """Like `run`, but returns all rows in memory."""
        return await in_memory((await self.run(sql, rows, classify(sql), "" if begins else None))[0])

    async def execute_spooled(self, sql: str, rows: Sequence[Parameters] = ((),)) -> Result:
        return (await self.run(sql, rows, classify(sql), None))[0]

    def run(
        self, sql: str, rows: Sequence[Parameters], syntax: Syntax, begin: str | None
    ) -> Awaitable[tuple[Result, int]]:
        """Runs a statement once for each row of parameters, and also returns the rowid of the latest insert. Unless
        `begin` is None, DML begins a transaction of that mode."""
        return self._exclusively(self._execute, sql, rows, syntax, begin)

    async def _execute(
        self, sql: str, rows: Sequence[Parameters], syntax: Syntax, begin: str | None
    ) -> tuple[Result, int]:
        (kind, verb, _), pragmas, counters = syntax, self.settings.pragmas, self.counters
        if verb in CONTROL_VERBS:
            await self._control(sql, verb)
            return Rows(), counters.last_row_id
        if verb == "PRAGMA" and (name := connection_pragma(sql)):
            return await self._pragma(name, sql, rows[0]), counters.last_row_id
        if pragmas.get("query_only") and kind is not Kind.READ:
            if kind is Kind.WRITE and (self.in_transaction or begin not in ("IMMEDIATE", "EXCLUSIVE")):
                self.in_transaction |= begin is not None  # `BEGIN` itself fails only in those modes
                counters.reset_changes()
            raise _read_only()
        # Queries and DML get the session's own state written into them.
        is_query, pinned, like = kind is Kind.READ and self._tx is None, sql, None
        if kind in (Kind.READ, Kind.WRITE):
            pinned = counters.pin(sql, is_query=is_query) if len(rows) == 1 else sql
            if pragmas.get("case_sensitive_like") and "like" in sql.lower():
                like = CaseSensitiveLike(pinned)
        text = pinned if like is None else like.sql
        if is_query:
            result = await self._query(text, rows[0], self.settings.statement_timeout)
        elif self.in_transaction:
            result = await self._run(text, rows, syntax)
        elif begin is not None and kind is Kind.WRITE:
            result = await self._begin_with(text, rows, syntax)
        else:
            result = await self._autocommit(text, rows, syntax)
        if like is not None:
            result.columns = tuple(map(like.original_name, result.columns))
        if pinned != sql:
            result.columns = tuple(map(unpinned, result.columns))
        return result, self.counters.last_row_id

    def is_plain_query(self, sql: str) -> bool:
        """Returns whether a `SELECT` depends only on the committed data. Any thread may ask."""
        if self.in_transaction:
            return False
        lowered = sql.lower()
        if "pragma_" in lowered or (self.settings.pragmas.get("case_sensitive_like") and "like" in lowered):
            return False
        return self.counters.pin(sql, is_query=True) == sql

    async def query_until(
        self, deadline: float, sql: str, parameters: Parameters, attempt: Callable[[], Awaitable[Result | None]] | None
    ) -> Result:
        """Runs a plain query that has used some of its time already, unless `attempt` returns its result."""

        async def query() -> Result:
            if self.in_transaction:  # another thread has begun one meanwhile
                return (await self._execute(sql, [parameters], classify(sql), None))[0]
            if attempt is not None and (result := await attempt()) is not None:
                return result
            return await self._query(sql, parameters, max(0.0, deadline - time.monotonic()))

        return await self._exclusively(query)

    async def _control(self, sql: str, verb: str) -> None:
        """Runs a transaction control statement."""
        kind, savepoint, is_immediate = parse_control(sql)
        if kind is Kind.SAVEPOINT:
            await self._savepoint(sql, verb, savepoint)
        elif kind is Kind.BEGIN:
            if self.is_aborted:
                raise sql_error("the previous transaction was ended by an error; roll back before you begin a new one")
            if self.in_transaction:
                raise sql_error("cannot start a transaction within a transaction")
            if is_immediate:
                if self.settings.pragmas.get("query_only"):
                    raise _read_only()
                await self._lock()
            self.in_transaction = True
        elif not self.in_transaction:
            raise sql_error(f"cannot {kind.name.lower()} - no transaction is active")
        else:
            await (self._commit() if kind is Kind.COMMIT else self._rollback())

    async def _begin_with(self, sql: str, rows: Sequence[Parameters], syntax: Syntax) -> Result:
        try:
            return await self._run(sql, rows, syntax)
        except Refused as error:
            # As in `sqlite3`, invalid SQL begins no transaction, so its caller need not release the write lock.
            if error.code == "sqlite3.OperationalError" and len(rows) == 1:
                await self._rollback()
            raise

    async def _autocommit(self, sql: str, rows: Sequence[Parameters], syntax: Syntax) -> Result:
        """Runs a statement as its own transaction. Its caller has seen nothing yet, so a failed replay is harmless."""
        if syntax.verb == "VACUUM":  # it cannot run in a transaction
            return await self.db.executemany(sql, rows, timeout=self.settings.statement_timeout)
        deadline = time.monotonic() + self.settings.statement_timeout
        if (committed := await self._write_and_commit(_first_command(sql, rows, syntax))) is not None:
            return committed
        before = replace(self.counters)
        while True:
            result = None
            try:
                try:
                    result = await self._run(sql, rows, syntax)
                    await self._commit()
                    return result
                finally:
                    await self._rollback()
            except Refused as error:
                # A deferred foreign key has failed the commit. SQLite would have failed the statement, and not counted it.
                if result is not None and error.code == "sqlite3.IntegrityError":
                    self.counters.reset_changes()
                    self.counters.total_changes -= result.rowcount
                if not may_replay(error) or time.monotonic() >= deadline:
                    raise
                self.counters = replace(before)

    async def _write_and_commit(self, command: bytes) -> Rows | None:
        """Tries to run and commit a quick write with one request. Returns None if the leader has not run it."""
        if not command or self.fence or self._pending_statements():
            return None
        request = write_request(b"", 1, Action.COMMIT, command, self._begin_options())
        try:
            reply = await self._caller.propose(request, self.settings.statement_timeout, after_abandoned=False)
        except RaftError as error:
            if isinstance(error, Refused) and error.committed is not None:
                return None
            mark_retryable(error)
            raise
        reported, answers = split_counters(reply)
        result = read_answers(answers)[0]
        if reported is None:
            self.counters.estimate(result, 1)
        self.counters.update(reported)
        self.counters.end_transaction()
        return result

    async def end_and_begin(self, sql: str) -> None:
        """Runs `COMMIT` or `ROLLBACK`, and begins the next transaction."""
        was_open = self.in_transaction
        try:
            await self.execute(sql)
        finally:
            self.in_transaction |= was_open

    async def commit(self) -> None:
        """Commits the open transaction, if there is one."""
        await self._exclusively(self._commit)

    async def rollback(self) -> None:
        """Rolls back the open transaction, if there is one."""
        await self._exclusively(self._rollback)

    async def abort(self) -> None:
        """Aborts the open transaction if it has the write lock, once the running call has ended."""
        await self._exclusively(lambda: asyncio.sleep(0) if self._tx is None else abort(self._tx))

    async def close(self) -> None:
        """Interrupts the running call, and rolls back."""
        self._closing.interrupt(Closed("the connection was closed during the call", committed=None))
        async with self._one_at_a_time:
            await self._rollback()

    async def _query(self, sql: str, parameters: Parameters, timeout: float) -> Result:
        id, read_index = self._snapshot or (os.urandom(ID_BYTES), None)
        known_index = 0
        if self.in_transaction and read_index is None:
            known_index = (await self._caller.ask(write_query("SELECT 1", (), timeout), None, timeout)).index
        query = write_session_query(
            id, sql, parameters, timeout, self.in_transaction, read_index, known_index, request_header()
        )
        transfer = QueryTransfer(self._caller, id, timeout, keeps_snapshot=read_index is not None)
        try:
            last = await transfer.receive(query)
        except asyncio.CancelledError:
            if read_index is not None:  # a node rejects later queries with a cancelled id
                self._snapshot = os.urandom(ID_BYTES), read_index
            await cancel_sql(self._caller, id)
            raise
        except Refused as error:
            error.committed = False
            mark_retryable(error)
            raise
        if not self.in_transaction:
            return transfer.spool.result(read_rows(last), read_rows)
        found, index = read_indexed_rows(last)
        self._snapshot = id, index
        return transfer.spool.result(found, lambda answer: read_indexed_rows(answer)[0])

    def _begin_options(self) -> Begin:
        foreign_keys = bool(self.settings.pragmas.get("foreign_keys"))
        read_index = self._snapshot and self._snapshot[1]
        return Begin(foreign_keys, self.counters.last_row_id, read_index, total_changes=self.counters.total_changes)

    def _pending_statements(self) -> list[str]:
        """Returns what must run on the leader before the first write of a transaction."""
        pragmas = [f"PRAGMA {name} = ON" for name in SETTING_PRAGMAS if self.settings.pragmas.get(name)]
        return pragmas + [f"SAVEPOINT {quoted(name)}" for name in self._savepoints.names]

    async def _lock(self, first: bytes = b"") -> tuple[SessionTransaction, Result | None]:
        """Takes the write lock. Also returns the result of the command `first`, if that has run with `BEGIN`."""
        pending, timeout = self._pending_statements(), max(self.settings.lock_timeout, _MIN_LOCK_TIMEOUT_S)
        tx = SessionTransaction(self._caller, calls_of(self._caller).gate, self._begin_options(), timeout)
        results = await tx.send(Action.BEGIN, b"" if pending or self.fence else first, timeout)
        if self.fence:
            try:
                await tx.check_fence(self.fence, self.settings.statement_timeout)
            except BaseException:
                await tx.rollback()
                raise
        self._tx, self.in_transaction = tx, True
        if pending:
            await tx.executescript(";".join(pending), timeout=self.settings.statement_timeout)
        return tx, results[0] if results else None

    async def _run(self, sql: str, rows: Sequence[Parameters], syntax: Syntax) -> Result:
        tx, result, timeout = self._tx, None, self.settings.statement_timeout
        if tx is None:
            tx, result = await self._lock(_first_command(sql, rows, syntax))
        try:
            if self._unsent and syntax.kind is not Kind.READ:
                result = await self._send_savepoints(tx, sql, rows, syntax)
            if len(rows) != 1:
                result = await execute_in_batches(tx, sql, rows, timeout)
            elif result is None:
                (result,) = await tx.send(Action.RUN, write_statement(sql, rows[0]), timeout)
        except Refused as error:
            if error.code == "sqlite3.IntegrityError":
                if tx.counters is None:
                    self.counters.estimate(Rows(), 1)
                if not (tx.active or self.aborts_on_conflict):  # the SQL asked for it, with OR ROLLBACK
                    await self._rollback()
            raise
        finally:
            reported = tx.counters
            if self._tx is tx:
                self.counters.update(reported)
        if reported is None and syntax.kind is Kind.WRITE and rows:
            self.counters.estimate(result, len(rows))
        return result

    async def _send_savepoints(
        self, tx: SessionTransaction, sql: str, rows: Sequence[Parameters], syntax: Syntax
    ) -> Result | None:
        """Also sends the statement and returns its result, unless that may have rows, which only a statement on its own
        can return in batches."""
        joins = "returning" not in sql.lower() and _first_command(sql, rows, syntax)
        command = write_command([*((one, [()]) for one in self._unsent), *([(sql, rows)] if joins else [])])
        try:
            results = await tx.send(Action.RUN, command, self.settings.statement_timeout)
        except Refused as error:
            if (failed_statement(error) or 0) < len(self._unsent):  # the caller has seen those succeed
                await abort(tx)
            raise
        finally:
            self._unsent = []
        return results[-1] if joins else None

    async def _commit(self) -> None:
        """If this raises, the transaction is aborted, or still open because it violates a deferred foreign key."""
        if self._tx is not None:
            await self._tx.commit(timeout=self.settings.statement_timeout)
        await self._rollback()

    async def _rollback(self) -> None:
        if self._tx is not None:
            self.counters.update(self._tx.counters)
        tx, self._tx, self._savepoints, self.in_transaction = self._tx, None, Savepoints(), False
        self._began_with_savepoint = self.aborts_on_conflict = False
        self._unsent = []
        self.counters.end_transaction()
        try:
            if tx is not None:
                self.settings.pragmas.pop("defer_foreign_keys", None)
                await tx.rollback()
        finally:
            snapshot, self._snapshot = self._snapshot, None
            if snapshot is not None:
                await cancel_sql(self._caller, snapshot[0])

    async def _savepoint(self, sql: str, verb: str, name: str) -> None:
        if verb == "RELEASE" and self._began_with_savepoint and self._savepoints.position(name) == 0:
            return await self._commit()
        is_sent = self._tx is not None and (verb == "ROLLBACK" or self.is_aborted or len(self._unsent) >= _MAX_UNSENT)
        if is_sent:
            await self._run(sql, [()], classify(sql))
        self._savepoints.apply(verb, name)
        if self._tx is not None and not is_sent:  # before the first write, savepoints are only recorded
            self._unsent.append(sql)
        if not self.in_transaction:
            self.in_transaction = self._began_with_savepoint = True

    async def _pragma(self, name: str, sql: str, parameters: Parameters) -> Rows:
        settings = self.settings
        old = settings.pragmas.get(name)
        if name == "busy_timeout":
            old = round(min(settings.lock_timeout * 1000, _MAX_BUSY_TIMEOUT_MS))
        result, new = run_pragma(name, old, sql, parameters)
        if new is None or new == old or (name == "foreign_keys" and self.in_transaction):  # SQLite ignores that too
            return result
        if name in SETTING_PRAGMAS and self._tx is not None and new != (old or 0):
            await self._run(f"PRAGMA {name} = {new}", [()], Syntax(Kind.SETTING, "PRAGMA"))
        if name == "busy_timeout":
            settings.lock_timeout = new / 1000
        settings.pragmas[name] = new
        return result
