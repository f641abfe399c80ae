"""`Database`: SQL on a cluster, from a node or a client."""

from __future__ import annotations

import asyncio
import inspect
import random
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, Literal

from ..._client.blocking import BlockingClient, BlockingWatch
from ..._client.client import RaftServiceClient
from ..._errors import InvalidArgument, Refused
from ..._ffi.event_queue import Answer
from ..._ffi.timeouts import DEFAULT, Timeout, seconds
from ..._model.watch import Plain
from .calls import calls_of, default_timeout
from .format import Parameters, Rows, read_rows, write_command, write_query, write_statement
from .scripts import statements_of

if TYPE_CHECKING:
    from ..._node.raft import Raft

Level = Literal["linearizable", "stale"]
#: A statement of a transaction: SQL, or SQL with its parameters.
Statement = str | tuple[str, Parameters]

#: The seconds for which a watched query may run.
_WATCHED: Final = 30.0


class Database:
    """The database of a cluster. `SqliteStore.on(raft)` and `SqliteStore.on(client)` return it.

    Wrong SQL, a violated constraint and what differs between nodes raise `Refused`. Its `code` is the name of
    the exception that `sqlite3` has for it, such as `sqlite3.IntegrityError`. Nothing was changed then.
    """

    def __init__(self, cluster: Raft[Any] | RaftServiceClient) -> None:
        self._cluster = cluster
        self._calls = calls_of(cluster)

    async def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement on every node, in a transaction of its own. Returns the rows that it returns, and
        how many it has changed. It is applied once, although it is sent again if the leader is lost."""
        data = write_statement(sql, parameters)
        (rows,) = await self._calls.run(self._cluster, (sql,), data, timeout)
        return rows

    async def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters, all in one transaction."""
        (found,) = await self._calls.run(self._cluster, (sql,), write_command([(sql, rows)]), timeout)
        return found

    async def transaction(self, statements: Iterable[Statement], *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs several statements in one transaction: all of them, or none if one fails. Each is SQL, or a
        tuple of SQL and parameters. Returns what each of them returned."""
        taken = [_with_parameters(one) for one in _listed(statements)]
        return list(await self._calls.run(self._cluster, [sql for sql, _ in taken], write_command(taken), timeout))

    async def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of an SQL script, such as the file of a schema, as `transaction` does."""
        return await self.transaction(statements_of(script), timeout=timeout)

    async def query(
        self, sql: str, parameters: Parameters = (), *, level: Level = "linearizable", timeout: Timeout = DEFAULT
    ) -> Rows:
        """Returns the rows of a statement that changes nothing.

        They have everything that was acknowledged before on any node. With `level="stale"` they are what one
        node has at this moment, without a question to the others: on a node its own state, on a client that of a
        member that hears a leader.
        """
        limit = seconds(timeout, default_timeout(self._cluster))
        asked = write_query(sql, parameters, limit)
        if level == "linearizable":
            return read_rows((await self._cluster._ask(asked, None, timeout)).data)
        if level != "stale":
            raise InvalidArgument(f'level={level!r}: the levels are "linearizable" and "stale"')
        if isinstance(self._cluster, RaftServiceClient):
            # Who names an answer that it has gets another one without a question to the leader.
            other = Answer(b"", 0, random.getrandbits(64))
            return read_rows((await self._cluster._ask(asked, other, timeout)).data)
        return read_rows(await self._ask_here(self._cluster, asked, limit))

    async def _ask_here(self, raft: Raft[Any], asked: bytes, limit: float | None) -> bytes:
        """Asks this node's store."""

        async def ask() -> bytes:
            try:
                answer = raft.store.query(asked)
                return await answer if inspect.isawaitable(answer) else answer  # type: ignore[no-any-return]
            except Refused as error:
                error.committed = False
                raise

        node = raft._node()
        if asyncio.get_running_loop() is node.home:
            return await ask()
        return await node.bridge.at_home(ask(), limit)

    def watch(self, sql: str, parameters: Parameters = ()) -> AsyncIterator[Rows]:
        """Returns an async iterator over the rows of a query: the present ones, and then others whenever they
        have changed, as `Raft.watch` does: `async for rows in db.watch("SELECT …"):`."""
        return self._cluster._watch(RowsOf(write_query(sql, parameters, _WATCHED)))


class RowsOf(Plain):
    """A query whose answers are rows."""

    def read(self, answer: bytes) -> Any:
        return read_rows(answer)


def _listed(statements: Iterable[Statement]) -> Iterable[Statement]:
    """Refuses a text, which would be taken letter by letter."""
    if isinstance(statements, str):
        raise InvalidArgument(f"transaction({statements!r}): give a list of statements: transaction([{statements!r}])")
    return statements


def _with_parameters(statement: Statement) -> tuple[str, list[Parameters]]:
    if isinstance(statement, str):
        return statement, [()]
    if isinstance(statement, (tuple, list)) and len(statement) == 2:
        return statement[0], [statement[1]]
    raise InvalidArgument(f"transaction([{statement!r}]): a statement is SQL, or (SQL, parameters)")


class BlockingDatabase:
    """The same calls for programs without an event loop. `SqliteStore.on(client)` returns it for a client of
    `connect_blocking`."""

    def __init__(self, client: BlockingClient) -> None:
        self._client = client

    def _run(self, what: str, work: Any) -> Any:
        return self._client._run(what, lambda client: work(Database(client)))

    def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement on every node, in a transaction of its own."""
        return self._run("execute()", lambda db: db.execute(sql, parameters, timeout=timeout))  # type: ignore[no-any-return]

    def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters, all in one transaction."""
        taken = list(rows)  # what the program's iterator does belongs to this thread
        return self._run("executemany()", lambda db: db.executemany(sql, taken, timeout=timeout))  # type: ignore[no-any-return]

    def transaction(self, statements: Iterable[Statement], *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs several statements in one transaction: all of them, or none if one fails."""
        taken = list(_listed(statements))
        return self._run("transaction()", lambda db: db.transaction(taken, timeout=timeout))  # type: ignore[no-any-return]

    def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs the statements of an SQL script, as `transaction` does."""
        return self._run("executescript()", lambda db: db.executescript(script, timeout=timeout))  # type: ignore[no-any-return]

    def query(
        self, sql: str, parameters: Parameters = (), *, level: Level = "linearizable", timeout: Timeout = DEFAULT
    ) -> Rows:
        """Returns the rows of a statement that changes nothing."""
        return self._run("query()", lambda db: db.query(sql, parameters, level=level, timeout=timeout))  # type: ignore[no-any-return]

    def watch(self, sql: str, parameters: Parameters = ()) -> Iterator[Rows]:
        """Returns an iterator over the rows of a query: the present ones, and then others whenever they have
        changed."""
        question = RowsOf(write_query(sql, parameters, _WATCHED))
        return BlockingWatch(self._client._run, lambda client: client._watch(question))
