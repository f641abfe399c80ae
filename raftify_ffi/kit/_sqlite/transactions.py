"""Interactive transactions, as their caller sees them. The leader's side is in `leader.py`.

Requests are numbered and sent one at a time. If a request's outcome is unknown, the transaction is abandoned, so it can
never commit with a statement that its caller saw fail.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ..._errors import InvalidArgument, RaftError, RaftTimeout, Refused
from ..._ffi.timeouts import DEFAULT, Timeout, milliseconds, seconds
from .calls import default_timeout
from .format import Action, Parameters, Rows, read_answers, write_command, write_request, write_statement
from .scripts import located_statements, naming_lines

if TYPE_CHECKING:
    from ..._client.blocking import BlockingClient
    from .calls import Cluster

T = TypeVar("T")

#: How long to try to tell the leader about a rollback. Otherwise its idle timeout ends the transaction.
_ROLLBACK_TIMEOUT_S: Final = 2.0


class SqlTransaction:
    """A serializable transaction that holds the database's write lock. `Database.begin` returns it.

    As a context manager, it commits when the block ends and rolls back if the block raises. You can also await it, and
    call `commit` or `rollback` yourself.
    """

    def __init__(self, cluster: Cluster, foreign_keys: bool, timeout: Timeout) -> None:
        milliseconds(timeout)
        self._cluster = cluster
        self._foreign_keys = bool(foreign_keys)
        self._timeout = timeout
        self._id = os.urandom(16)
        self._requests = 0
        self._active = False
        #: Whether the caller has called `commit` or `rollback`.
        self._finished = False
        #: The outcome so far. None if that of the commit is unknown.
        self._committed: bool | None = False
        self._one_at_a_time = asyncio.Lock()

    @property
    def active(self) -> bool:
        """Whether the transaction is open, as far as this process knows."""
        return self._active

    def __await__(self) -> Generator[Any, None, SqlTransaction]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> SqlTransaction:
        if self._requests:
            return self
        self._active = True
        try:
            await self._send(Action.BEGIN, b"", self._timeout)
        except Refused as error:
            if error.code != "sqlite3.ProgrammingError":
                raise
            raise Refused(
                "begin() needs library format 2, which starts once every member is upgraded and connected; until then, "
                "use transaction([…])",
                code="sqlite3.NotSupportedError",
                committed=False,
            ) from None
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None and not self._finished:
                await self.commit()
        finally:
            await self.rollback()

    async def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement. If SQLite rejects it, the transaction normally stays open, as in `sqlite3`."""
        return (await self._send(Action.RUN, write_statement(sql, parameters), timeout))[0]

    async def query(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Returns the rows of a statement, including this transaction's own changes."""
        return await self.execute(sql, parameters, timeout=timeout)

    async def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters."""
        return (await self._send(Action.RUN, write_command([(sql, rows)]), timeout))[0]

    async def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of a script in this transaction, and stops at the first error."""
        statements = located_statements(script)
        with naming_lines(statements):
            return await self._send(Action.RUN, write_command((sql, [()]) for _, sql in statements), timeout)

    async def commit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Commits the transaction. If this raises, the error's `committed` is the outcome."""
        await self._send(Action.COMMIT, b"", self._timeout if timeout is DEFAULT else timeout)
        self._active, self._finished, self._committed = False, True, True

    async def rollback(self) -> None:
        """Rolls the transaction back. Does nothing if it has ended."""
        self._finished = True
        if self._active:
            await self._abandon()

    async def _abandon(self) -> None:
        self._active = False
        with contextlib.suppress(RaftError):
            await self._propose(Action.ROLLBACK, write_request(self._id, 0, Action.ROLLBACK), _ROLLBACK_TIMEOUT_S)

    async def _propose(self, action: Action, request: bytes, timeout: Timeout) -> bytes:
        """Sends a request. Once the transaction has the write lock, it must not queue behind this client's other writes,
        because those wait for the lock."""
        cluster = self._cluster
        if action in (Action.RUN, Action.ROLLBACK):
            # A waiting write holds back the client session's window. These requests are safe to repeat without one.
            limit, started = seconds(timeout, default_timeout(cluster)), time.monotonic()
            try:
                return await cluster.propose(request, timeout=timeout)
            except RaftError as error:
                if error.committed is not None or isinstance(error, RaftTimeout):
                    raise
            timeout = None if limit is None else max(0.0, started + limit - time.monotonic())
        return await cluster._propose_once(request, timeout, after_abandoned=action is Action.BEGIN)

    async def _send(self, action: Action, command: bytes, timeout: Timeout) -> list[Rows]:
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
            request = write_request(self._id, self._requests, action, command, self._foreign_keys)
            try:
                return read_answers(await self._propose(action, request, timeout))
            except Refused as error:
                self._active = isinstance(error.data, dict) and bool(error.data.get("in_transaction"))
                raise
            except (RaftError, asyncio.CancelledError) as error:
                if action is Action.COMMIT:
                    self._committed = error.committed if isinstance(error, RaftError) else None
                elif isinstance(error, RaftError):
                    error.committed = False
                await self._abandon()
                raise


class BlockingSqlTransaction:
    """The synchronous version of `SqlTransaction`. `BlockingDatabase.begin` returns it."""

    def __init__(self, client: BlockingClient, foreign_keys: bool, timeout: Timeout) -> None:
        self._client = client
        self._tx = client._run("begin()", lambda inner: SqlTransaction(inner, foreign_keys, timeout).__aenter__())

    def _run(self, what: str, work: Callable[[], Awaitable[T]]) -> T:
        return self._client._run(what, lambda _: work())

    @property
    def active(self) -> bool:
        """Whether the transaction is open, as far as this process knows."""
        return self._tx.active

    def __enter__(self) -> BlockingSqlTransaction:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self._run("commit()", lambda: self._tx.__aexit__(None))
        else:
            self.rollback()

    def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement. If SQLite rejects it, the transaction normally stays open, as in `sqlite3`."""
        return self._run("execute()", lambda: self._tx.execute(sql, parameters, timeout=timeout))

    def query(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Returns the rows of a statement, including this transaction's own changes."""
        return self.execute(sql, parameters, timeout=timeout)

    def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters."""
        taken = list(rows)  # run the caller's iterator on this thread
        return self._run("executemany()", lambda: self._tx.executemany(sql, taken, timeout=timeout))

    def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of a script in this transaction, and stops at the first error."""
        return self._run("executescript()", lambda: self._tx.executescript(script, timeout=timeout))

    def commit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Commits the transaction. If this raises, the error's `committed` is the outcome."""
        self._run("commit()", lambda: self._tx.commit(timeout=timeout))

    def rollback(self) -> None:
        """Rolls the transaction back. Does nothing if it has ended."""
        with contextlib.suppress(RaftError):
            self._run("rollback()", self._tx.rollback)
