"""Interactive transactions, as their caller sees them. The leader's side is in `leader.py`.

Requests are numbered and sent one at a time. If a request's outcome is unknown, the transaction is abandoned, so it can
never commit with a statement that its caller saw fail.

Only the request that is logged goes through the client's session (`write_gate.py`). The others are safe to repeat.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import Any, Final, TypeVar

from ..._client.blocking import BlockingClient, threads_of
from ..._client.caller import Caller, Cluster, caller_of
from ..._client.client import RaftServiceClient
from ..._errors import Closed, InvalidArgument, RaftError, RaftTimeout, Refused
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds
from ..._util.cancel_scope import within_seconds
from .format import (
    CANCEL_PREFIX,
    ID_BYTES,
    Action,
    Begin,
    Parameters,
    Rows,
    read_answers,
    write_command,
    write_request,
    write_statement,
)
from .limits import HEARTBEAT_INTERVAL_S
from .scripts import located_statements, naming_lines
from .write_gate import WriteGate, remaining

T = TypeVar("T")

#: How long to try to tell the leader about a rollback. Otherwise the missing heartbeats end the transaction.
_ROLLBACK_TIMEOUT_S: Final = 2.0
_LOGGED_ACTIONS: Final = (Action.COMMIT, Action.WRITE)


async def cancel_sql(caller: Caller, id: bytes) -> None:
    """Tries to stop the SQL with this id, on the node that answers this client's queries."""
    with contextlib.suppress(RaftError):
        await caller.ask_stale(CANCEL_PREFIX + id, _ROLLBACK_TIMEOUT_S)


async def _cancel_on_leader(caller: Caller, id: bytes) -> None:
    """Tries to stop a transaction's running statement. A request would wait for it, so this sends a query."""
    await cancel_sql(caller, id)  # the leader's own address may be unreachable from here
    status = await caller.status()
    peer = status.peers.get(status.leader_id or 0)
    async with RaftServiceClient.connect(status.addr if peer is None else peer.addr, tls=caller.tls) as leader:
        await cancel_sql(caller_of(leader), id)


class SqlTransaction:
    """A serializable transaction that holds the database's write lock. `Database.begin` returns it.

    As a context manager, it commits when the block ends and rolls back if the block raises. You can also await it, and
    call `commit` or `rollback` yourself.
    """

    def __init__(self, cluster: Cluster | Caller, gate: WriteGate, options: Begin, timeout: Timeout) -> None:
        milliseconds(timeout)
        self._caller = caller_of(cluster)
        self._gate = gate
        self._options = options
        self._timeout = timeout
        self._id = os.urandom(ID_BYTES)
        self._requests = 0
        self._active = False
        #: Whether the caller has called `commit` or `rollback`.
        self._finished = False
        #: The outcome so far. None if that of the commit is unknown.
        self._committed: bool | None = False
        self._one_at_a_time = asyncio.Lock()
        #: Whether the gate has admitted it.
        self._is_admitted = False
        self._heartbeats: asyncio.Task[None] | None = None

    @property
    def active(self) -> bool:
        """Whether the transaction is open, as far as this process knows."""
        return self._active

    def __await__(self) -> Generator[Any, None, SqlTransaction]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> SqlTransaction:
        if not self._requests:
            self._gate.transactions.add(self._id)
            await self._begin()
            self._heartbeats = asyncio.create_task(self._send_heartbeats())
            self._heartbeats.add_done_callback(lambda _: self._leave_gate())
        return self

    async def _begin(self) -> None:
        limit = self._caller.limit(self._timeout)
        try:
            if self._caller.abandoned and self._id in self._gate.transactions:  # a single write has waited already
                limit = await self._caller.abandoned.wait(limit)
            limit = await self._gate.enter(True, limit)
            self._active = self._is_admitted = True
            await self._send(Action.BEGIN, b"", limit)
        except BaseException as error:
            self._end()
            if not isinstance(error, Refused) or error.code != "sqlite3.ProgrammingError":
                raise
            raise Refused(
                "begin() needs library format 2, which starts once every member is upgraded and connected; until then, "
                "use transaction([…])",
                code="sqlite3.NotSupportedError",
                committed=False,
            ) from None

    async def _write(self, command: bytes) -> bytes:
        """Waits for the write lock, and then runs a command as its own transaction."""
        limit, started = self._caller.limit(self._timeout), time.monotonic()
        try:
            await self._begin()
        except Refused as error:
            if error.code != "sqlite3.NotSupportedError":
                raise
            return await self._caller.propose(command, remaining(limit, started))  # format 1 has no lock
        try:
            return await self._send(Action.WRITE, command, remaining(limit, started))
        finally:
            self._end()

    async def _send_heartbeats(self) -> None:
        """Runs until the transaction ends, here or on the leader."""
        while True:
            await asyncio.sleep(HEARTBEAT_INTERVAL_S)
            try:
                await self._caller.propose(
                    write_request(self._id, 0, Action.HEARTBEAT), _ROLLBACK_TIMEOUT_S, once=False
                )
            except (Refused, Closed):
                return
            except RaftError:
                pass

    def _end(self) -> None:
        self._active = False
        if self._heartbeats is not None:
            self._heartbeats.cancel()
        self._leave_gate()

    def _leave_gate(self) -> None:
        self._gate.transactions.discard(self._id)
        if self._is_admitted:
            self._is_admitted = False
            self._gate.leave()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None and not self._finished:
                await self.commit()
        finally:
            await self.rollback()

    async def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement. If SQLite rejects it, the transaction normally stays open, as in `sqlite3`."""
        return read_answers(await self._send(Action.RUN, write_statement(sql, parameters), timeout))[0]

    async def query(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Returns the rows of a statement, including this transaction's own changes."""
        return await self.execute(sql, parameters, timeout=timeout)

    async def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters."""
        return read_answers(await self._send(Action.RUN, write_command([(sql, rows)]), timeout))[0]

    async def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of a script in this transaction, and stops at the first error."""
        statements = located_statements(script)
        with naming_lines(statements):
            command = write_command((sql, [()]) for _, sql in statements)
            return read_answers(await self._send(Action.RUN, command, timeout))

    async def commit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Commits the transaction. If this raises, the error's `committed` is the outcome."""
        await self._send(Action.COMMIT, b"", self._timeout if timeout is DEFAULT else timeout)
        self._finished = self._committed = True
        self._end()

    async def rollback(self) -> None:
        """Rolls the transaction back. Does nothing if it has ended."""
        self._finished = True
        if self._active:
            await self._abandon(is_running=self._one_at_a_time.locked())

    async def _abandon(self, *, is_running: bool = False) -> None:
        self._active = False
        try:
            if is_running:
                with contextlib.suppress(RaftError, asyncio.TimeoutError):
                    await within_seconds(_ROLLBACK_TIMEOUT_S, _cancel_on_leader(self._caller, self._id))
            with contextlib.suppress(RaftError):
                await self._propose(Action.ROLLBACK, write_request(self._id, 0, Action.ROLLBACK), _ROLLBACK_TIMEOUT_S)
        finally:
            self._end()

    async def _propose(self, action: Action, request: bytes, timeout: Timeout) -> bytes:
        """Sends a request. If the outcome of one outside the session is unknown, the session retries it."""
        caller = self._caller
        if action not in _LOGGED_ACTIONS:
            limit, started = caller.limit(timeout), time.monotonic()
            try:
                return await caller.propose(request, timeout, once=False)
            except RaftError as error:
                if error.committed is not None or isinstance(error, RaftTimeout):
                    raise
            timeout = remaining(limit, started)
        return await caller.propose(request, timeout, after_abandoned=False)

    async def _send(self, action: Action, command: bytes, timeout: Timeout) -> bytes:
        milliseconds(timeout)
        async with self._one_at_a_time:
            if not self._requests and action is not Action.BEGIN:
                raise InvalidArgument("the transaction has not begun; use `async with db.begin() as tx:`")
            if not self._active:
                ended = "has ended" if self._finished else "was ended by an earlier error"
                refused = Refused(f"the transaction {ended}; begin a new one", code="sqlite3.OperationalError")
                refused.committed = self._committed if action is Action.COMMIT else False
                raise refused
            self._requests += 1
            options = self._options if action is Action.BEGIN else None
            request = write_request(self._id, self._requests, action, command, options)
            try:
                return await self._propose(action, request, timeout)
            except Refused as error:
                if not (isinstance(error.data, dict) and error.data.get("in_transaction")):
                    self._end()
                raise
            except (RaftError, asyncio.CancelledError) as error:
                if action in _LOGGED_ACTIONS:
                    self._committed = error.committed if isinstance(error, RaftError) else None
                elif isinstance(error, RaftError):
                    error.committed = False
                await self._abandon(is_running=action is Action.RUN and not isinstance(error, RaftError))
                raise


class BlockingSqlTransaction:
    """The synchronous version of `SqlTransaction`. `BlockingDatabase.begin` returns it."""

    def __init__(self, client: BlockingClient, begin: Callable[[RaftServiceClient], SqlTransaction]) -> None:
        self._threads = threads_of(client)
        self._tx = self._threads.run("begin()", lambda inner: begin(inner).__aenter__())

    def _run(self, what: str, work: Callable[[SqlTransaction], Awaitable[T]]) -> T:
        return self._threads.run(what, lambda _: work(self._tx))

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
