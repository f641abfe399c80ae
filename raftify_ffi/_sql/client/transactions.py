"""Interactive transactions, as their caller sees them.

A transaction runs as an `Attempt` on the leader. If a leader proves that it was rolled back, its `Journal` repeats it as
another attempt. A commit goes through the client's session, so that proof also covers every copy of the commit.

A replay is a task, which the next call waits for. After a change of leader it starts immediately, so that it goes before
other writers. After an idle transaction has lost the lock, only the next call starts it. It never starts while a request
is unanswered, because that could be the commit, or a statement that is not in the journal yet.
"""

import asyncio
import contextlib
import hashlib
import time
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import length_hint
from typing import Any, Final

from ..._calls.caller import Caller, Cluster, caller_of
from ..._client.blocking import BlockingClient, threads_of
from ..._errors import InvalidArgument, RaftError, Refused, plain_copy
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds, remaining
from ..._model.background import spawn
from ..commands import write_command, write_statement
from ..errors import FENCED, may_replay, sql_error
from ..format import NO_RESULTS, Action, Begin, Counters, Parameters, Rows, counters_in, read_answers
from .attempts import RETRY_DELAY_S, Attempt, transaction_ended
from .replay import Journal, digest_of_error, hash_batch, not_replayed
from .results import Activity, Result, Spool, in_memory
from .scripts import located_statements, naming_lines
from .write_gate import WriteGate

#: A character takes up to four bytes, so a batch stays below the default `max_proposal_size`.
_MAX_BATCH_CHARS: Final = 2 << 20
#: The most that a number, or the header of a row or a string, takes in a command.
_OVERHEAD_CHARS: Final = 9


def _only_answer(answers: bytes) -> Rows:
    return read_answers(answers)[0]


def _keep_batch(spool: Spool, digest: hashlib._Hash, answers: bytes) -> None:
    spool.add(answers)
    hash_batch(digest, answers)


class SqlTransaction:
    """A serializable transaction that holds the database's write lock. `Database.begin` returns it.

    As a context manager, it commits when the block ends and rolls back if the block raises. You can also await it, and
    call `commit` or `rollback` yourself.

    If it loses the lock, because the leader changes or it was idle while another writer waited, it is replayed. If a
    statement then has a different result, the next call raises a retryable `Refused`.
    """

    def __init__(self, cluster: Cluster | Caller, gate: WriteGate, options: Begin, timeout: Timeout) -> None:
        milliseconds(timeout)
        self._caller = caller_of(cluster)
        self._gate = gate
        self._options = options
        self._timeout = timeout
        self._activity = Activity()
        self._attempt = Attempt(self._caller, gate, self._activity, self._replay_if_lost)
        self._journal = Journal(options)
        #: The replay that no call has finished waiting for, and the error that had rolled the transaction back.
        self._replay: tuple[asyncio.Task[RaftError | None], Refused] | None = None
        self._has_begun = self._active = self._is_sending = False
        #: Whether the caller has called `commit` or `rollback`.
        self._finished = False
        #: The outcome so far. None if that of the commit is unknown.
        self._committed: bool | None = False
        #: The text of the error that ended it, and whether running it again may succeed.
        self._failure = "", False
        self._one_at_a_time = asyncio.Lock()

    @property
    def active(self) -> bool:
        """Whether the transaction is open, as far as this process knows."""
        return self._active

    def __await__(self) -> Generator[Any, None, SqlTransaction]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> SqlTransaction:
        if not self._has_begun:
            await self._send_in_turn(Action.BEGIN, b"", self._timeout)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None and not self._finished:
                await self.commit()
        finally:
            await self.rollback()

    async def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement. If SQLite rejects it, the transaction normally stays open, as in `sqlite3`."""
        return (await self._run(write_statement(sql, parameters), timeout))[0]

    async def query(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Returns the rows of a statement, including this transaction's own changes."""
        return await self.execute(sql, parameters, timeout=timeout)

    async def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters."""
        return (await self._run(write_command([(sql, rows)]), timeout))[0]

    async def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of a script in this transaction, and stops at the first error."""
        statements = located_statements(script)
        with naming_lines(statements):
            return await self._run(write_command((sql, [()]) for _, sql in statements), timeout)

    async def commit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Commits the transaction. If this raises, the error's `committed` is the outcome."""
        await self._send_in_turn(Action.COMMIT, b"", self._timeout if timeout is DEFAULT else timeout)
        self._finished = self._committed = True
        self._end()

    async def rollback(self) -> None:
        """Rolls the transaction back. Does nothing if it has ended."""
        self._finished = True
        if self._has_begun and not self._committed:
            self._end()
            await self._roll_back()

    async def _roll_back(self) -> None:
        replay = self._replay
        await self._attempt.roll_back()
        if replay is not None and not replay[0].done():
            await asyncio.wait([replay[0]])

    def _end(self) -> None:
        self._active = False
        self._journal.discard("it has ended")

    def _not_open(self, action: Action) -> RaftError:
        if not self._has_begun:
            return InvalidArgument("the transaction has not begun; use `async with db.begin() as tx:`")
        error, (failure, is_retryable) = transaction_ended(), self._failure
        if not self._finished:
            message = (
                f"the transaction was ended by an earlier error; roll back and begin a new one. The error: {failure}"
            )
            error = Refused(message, code=error.code, committed=False, retryable=is_retryable)
        error.committed = self._committed if action is Action.COMMIT else False
        return error

    async def _run(self, command: bytes, timeout: Timeout) -> list[Rows]:
        return [await in_memory(one) for one in await self._send_in_turn(Action.RUN, command, timeout)]

    async def _abort(self) -> None:
        async with self._one_at_a_time:
            if self._active:
                self._fail(Action.RUN, asyncio.CancelledError())
            await self._roll_back()

    async def _send_in_turn(self, action: Action, command: bytes, timeout: Timeout) -> Sequence[Result]:
        async with self._one_at_a_time:
            return await self._send(action, command, self._caller.limit(timeout))

    async def _send(self, action: Action, command: bytes, limit: float | None) -> Sequence[Result]:
        """Returns the result of each statement that has run. Only a command with one statement has several batches."""
        if action is Action.BEGIN:
            self._has_begun = self._active = True
        self._is_sending = True
        was_active, started, left = self._active, time.monotonic(), limit
        try:
            if not was_active:
                raise self._not_open(action)
            while True:
                if self._replay is not None:
                    await self._finish_replay(*self._replay, remaining(limit, started))
                    left = remaining(limit, started)
                spool, digest = Spool(self._activity), hashlib.sha256()
                if action is Action.BEGIN:
                    last = await self._attempt.begin(self._options, limit, command)
                    break
                try:
                    last = await self._attempt.send(action, command, left, partial(_keep_batch, spool, digest))
                    break
                except BaseException as error:
                    spool.discard()
                    if not (isinstance(error, Refused) and may_replay(error) and self._active):
                        raise
                    self._start_replay(error)
            if last == NO_RESULTS:
                return []
            self._journal.counters = self._attempt.counters
            self._journal.add(command, hash_batch(digest, last, is_last=True).digest())
            *earlier, rows = read_answers(last)
            return [*earlier, spool.result(rows, _only_answer)]
        except BaseException as error:
            if was_active:
                self._record_failure(action, command, error)
            raise
        finally:
            self._is_sending = False
            if self._attempt.loss is not None:
                self._replay_if_lost()

    def _record_failure(self, action: Action, command: bytes, error: BaseException) -> None:
        self._journal.counters = counters_in(error) or self._journal.counters
        if not (isinstance(error, Refused) and self._attempt.is_open):
            self._fail(action, error)
        elif action is Action.COMMIT:  # a repeated commit could succeed
            self._journal.discard("an earlier commit has failed")
        else:
            self._journal.add(command, digest_of_error(error))

    def _fail(self, action: Action, error: BaseException) -> None:
        self._end()
        if isinstance(error, RaftError):
            self._failure = str(error), error.retryable
        else:
            self._failure = "a call was cancelled", action is not Action.COMMIT
        if action is Action.COMMIT:
            self._committed = error.committed if isinstance(error, RaftError) else None

    def _replay_if_lost(self) -> None:
        """Starts a replay between calls, if a heartbeat has found that the leader has changed."""
        is_busy = self._is_sending or (self._replay is not None and not self._replay[0].done())
        if self._attempt.loss is not None and self._active and not is_busy:
            self._start_replay(self._attempt.loss)

    def _start_replay(self, loss: Refused) -> None:
        self._attempt = self._attempt.successor(self._replay_if_lost)
        self._replay = spawn("the replay of an SQL transaction", self._run_replay(loss)), loss

    async def _run_replay(self, loss: Refused) -> RaftError | None:
        """Returns the error for the next call if the transaction cannot continue. It has then released the lock."""
        try:
            while True:
                await asyncio.sleep(RETRY_DELAY_S)  # a stopping leader may not have handed over yet
                if await self._journal.replay(self._attempt, loss) and self._attempt.loss is None:
                    return None
                if not self._active:
                    raise transaction_ended()
                self._attempt = self._attempt.successor(self._replay_if_lost)
        except (Exception, asyncio.CancelledError) as error:
            await self._attempt.roll_back()
            if isinstance(error, RaftError):
                return error
            raise

    async def _finish_replay(self, task: asyncio.Task[RaftError | None], loss: Refused, limit: float | None) -> None:
        """Waits for the replay, within a call's deadline. If this raises, the transaction is rolled back."""
        try:
            if not task.done():
                await asyncio.wait([task], timeout=limit)
            if not task.done():
                raise not_replayed(loss, "it could not take the write lock and finish before the deadline")
            if error := not_replayed(loss, "its task was cancelled") if task.cancelled() else task.result():
                raise plain_copy(error)  # the task holds the original, and this frame holds the task
        except Exception, asyncio.CancelledError:
            self._end()
            await self._roll_back()
            raise
        finally:
            self._replay = None


class SessionTransaction(SqlTransaction):
    """The transaction of a `Session`, which checks its statements and sends one at a time. Large results stay spooled."""

    send = SqlTransaction._send

    @property
    def counters(self) -> Counters | None:
        """The counters after its latest statement. None before the first, and if the leader does not report them."""
        return self._journal.counters

    def note_total_read(self) -> None:
        """Makes a replay fail unless it reproduces `total_changes`, which the application is about to read."""
        self._journal.is_total_read = True

    async def check_fence(self, sql: str, timeout: float) -> None:
        """Runs a `Session.fence`."""
        self._activity.is_constant = True
        try:
            if (await self.execute(sql, timeout=timeout)).rowcount:
                return
        except Refused as error:
            if not str(error).startswith("no such table"):
                raise
        raise sql_error(FENCED)


async def abort(tx: SqlTransaction) -> None:
    """Ends a transaction as a cancelled statement does: later calls raise, including its commit.

    A signal can interrupt a blocking call just before its task starts or just after it ends, when cancelling the task has
    no effect. Without this, the transaction could commit although its caller does not know what it contains.
    """
    await tx._abort()


class BlockingSqlTransaction:
    """The synchronous version of `SqlTransaction`. `BlockingDatabase.begin` returns it."""

    def __init__(self, client: BlockingClient, begin: Callable[[Cluster], SqlTransaction]) -> None:
        async def create(inner: Cluster) -> SqlTransaction:
            return begin(inner)

        self._threads = threads_of(client)
        self._tx = self._threads.run("begin()", create)
        self._run("begin()", SqlTransaction.__aenter__)  # a call of its own, so that a signal releases the lock

    def _run[T](self, what: str, work: Callable[[SqlTransaction], Awaitable[T]]) -> T:
        try:
            return self._threads.run(what, lambda _: work(self._tx))
        except RaftError:
            raise
        except BaseException:
            with contextlib.suppress(RaftError):
                self._threads.run(what, lambda _: abort(self._tx), must_finish=True)
            raise

    @property
    def active(self) -> bool:
        """Whether the transaction is open, as far as this process knows."""
        return self._tx.active

    def __enter__(self) -> BlockingSqlTransaction:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._run("commit()", lambda tx: tx.__aexit__(None))
        else:
            self.rollback()

    def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters."""
        taken = list(rows)  # run the caller's iterator on this thread
        return self._run("executemany()", lambda tx: tx.executemany(sql, taken, timeout=timeout))

    def rollback(self) -> None:
        """Rolls the transaction back. Does nothing if it has ended."""
        with contextlib.suppress(RaftError):
            self._run("rollback()", lambda tx: tx.rollback())

    # ---- generated from `SqlTransaction` by tools/generate_blocking.py; do not edit ----------------------------------

    def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement. If SQLite rejects it, the transaction normally stays open, as in `sqlite3`."""
        return self._run("execute()", lambda transaction: transaction.execute(sql, parameters, timeout=timeout))

    def query(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Returns the rows of a statement, including this transaction's own changes."""
        return self._run("query()", lambda transaction: transaction.query(sql, parameters, timeout=timeout))

    def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of a script in this transaction, and stops at the first error."""
        return self._run("executescript()", lambda transaction: transaction.executescript(script, timeout=timeout))

    def commit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Commits the transaction. If this raises, the error's `committed` is the outcome."""
        self._run("commit()", lambda transaction: transaction.commit(timeout=timeout))


async def execute_in_batches(tx: SessionTransaction, sql: str, rows: Sequence[Parameters], timeout: float) -> Result:
    """Runs a statement once for each row of parameters. `sqlite3` accepts any number of rows, so they are split
    into requests, each with its own `timeout`.
    """
    batches = _batches(rows)
    result = await tx.executemany(sql, next(batches), timeout=timeout)
    for batch in batches:
        part = await tx.executemany(sql, batch, timeout=timeout)
        result.extend(part)
        result.rowcount, result.lastrowid = result.rowcount + part.rowcount, None
    return result


def _batches(rows: Sequence[Parameters]) -> Iterator[Sequence[Parameters]]:
    """Yields at least one batch. A row above the limit is a batch of its own."""
    start = total = 0
    for position, row in enumerate(rows):
        items = [*row, *row.values()] if isinstance(row, Mapping) else row
        size = sum(map(length_hint, items)) + _OVERHEAD_CHARS * (len(items) + 1)
        if total and total + size > _MAX_BATCH_CHARS:
            yield rows[start:position]
            start, total = position, 0
        total += size
    yield rows[start:]
