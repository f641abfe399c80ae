"""`Database`: SQL on a cluster, from a node or a client."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Final, Literal

from ..._calls.caller import Caller, Cluster, caller_of
from ..._client.blocking import BlockingClient, threads_of
from ..._client.blocking_watch import BlockingWatch
from ..._errors import InvalidArgument, InvalidConfig
from ..._ffi.timeouts import DEFAULT, Timeout
from ..._model.watch import Plain
from ..commands import write_command, write_query, write_statement
from ..format import Begin, Parameters, Rows, read_rows
from .calls import calls_of
from .queries import run_query
from .results import in_memory
from .scripts import located_statements, naming_lines
from .transactions import BlockingSqlTransaction, SqlTransaction

Level = Literal["linearizable", "stale"]

#: A statement of a transaction: SQL, or SQL with its parameters.
Statement = str | tuple[str, Parameters]

#: The deadline of a watched query, in seconds.
_WATCH_TIMEOUT_S: Final = 30.0


class Database:
    """An async handle to a cluster's database. Get one from `SqliteStore.on(raft)` or `SqliteStore.on(client)`.

    Invalid SQL or a constraint violation raises `Refused`, and changes nothing. The
    error's `code` names the matching `sqlite3` exception, such as `sqlite3.IntegrityError`.
    """

    def __init__(self, cluster: Cluster | Caller) -> None:
        self._caller = caller_of(cluster)
        refuse_prefix(self._caller.prefix)
        self._calls = calls_of(self._caller)

    async def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement in its own transaction. Returns its rows, `rowcount` and `lastrowid`.

        If the leader is lost, the statement is retried, and still applied at most once.
        """
        data = write_statement(sql, parameters)
        (rows,) = await self._calls.run(self._caller, (sql,), data, timeout)
        return rows

    async def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters, all in one transaction."""
        (found,) = await self._calls.run(self._caller, (sql,), write_command([(sql, rows)]), timeout)
        return found

    async def transaction(self, statements: Iterable[Statement], *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs several statements in one transaction, and returns the result of each.

        Each statement is a SQL string, or a tuple of SQL and parameters. If one fails, all are rolled back.
        """
        taken = [_with_parameters(one) for one in _listed(statements)]
        return list(await self._calls.run(self._caller, [sql for sql, _ in taken], write_command(taken), timeout))

    async def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs a SQL script, such as a schema file, in one transaction."""
        statements = located_statements(script)
        with naming_lines(statements):
            return await self.transaction([sql for _, sql in statements], timeout=timeout)

    def begin(self, *, foreign_keys: bool = True, timeout: Timeout = DEFAULT) -> SqlTransaction:
        """Begins an interactive transaction: `async with db.begin() as tx:`.

        It holds the write lock until it ends, so other writers wait in order. Queries do not wait.

        Args:
            foreign_keys: Whether foreign keys are enforced. Turn them off to rebuild a table.
            timeout: The deadline for getting the write lock, and for the commit.
        """
        return SqlTransaction(self._caller, self._calls.gate, Begin(bool(foreign_keys)), timeout)

    async def query(
        self, sql: str, parameters: Parameters = (), *, level: Level = "linearizable", timeout: Timeout = DEFAULT
    ) -> Rows:
        """Runs a read-only statement, and returns its rows.

        By default the read is linearizable: it reflects every write that any node acknowledged before the call. With
        `level="stale"`, one node replies without contacting the others, so the rows may be out of date. That works
        without a majority. If the client's URL has `level=stale`, every query is a stale read.
        """
        if level not in ("linearizable", "stale"):
            raise InvalidArgument(f'level={level!r}: the levels are "linearizable" and "stale"')
        limit = self._caller.limit(timeout)
        return await in_memory(await run_query(self._caller, sql, parameters, limit, is_stale=level == "stale"))

    def watch(self, sql: str, parameters: Parameters = ()) -> AsyncIterator[Rows]:
        """Returns an async iterator that yields a query's current rows, and new ones whenever they change.

        It behaves like `Raft.watch`: `async for rows in db.watch("SELECT …"):`.
        """
        return self._caller.watch(RowsOf(write_query(sql, parameters, _WATCH_TIMEOUT_S)))


def refuse_prefix(prefix: str) -> None:
    """Raises `InvalidConfig` for a URL with a prefix, which would suggest a separate database."""
    if prefix:
        raise InvalidConfig(
            f"the URL has the path /{prefix}, but an SQL cluster has only one database; remove the path", field="addr"
        )


class RowsOf(Plain):
    """A watched query whose results are decoded as `Rows`."""

    def read(self, answer: bytes) -> Any:
        return read_rows(answer)


def _listed(statements: Iterable[Statement]) -> Iterable[Statement]:
    """Rejects a bare string, which would be iterated character by character."""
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
    """The synchronous version of `Database`. `SqliteStore.on(client)` returns it for a `BlockingClient`."""

    def __init__(self, client: BlockingClient) -> None:
        self._client, self._threads = client, threads_of(client)

    def _run[T](self, what: str, work: Callable[[Database], Awaitable[T]]) -> T:
        return self._threads.run(what, lambda client: work(Database(client)))

    def executemany(self, sql: str, rows: Iterable[Parameters], *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement once for each row of parameters, all in one transaction."""
        taken = list(rows)  # run the caller's iterator on this thread
        return self._run("executemany()", lambda db: db.executemany(sql, taken, timeout=timeout))

    def transaction(self, statements: Iterable[Statement], *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs several statements in one transaction. If one fails, all are rolled back."""
        taken = list(_listed(statements))
        return self._run("transaction()", lambda db: db.transaction(taken, timeout=timeout))

    def begin(self, *, foreign_keys: bool = True, timeout: Timeout = DEFAULT) -> BlockingSqlTransaction:
        """Begins an interactive transaction: `with db.begin() as tx:`."""
        return BlockingSqlTransaction(
            self._client, lambda client: Database(client).begin(foreign_keys=foreign_keys, timeout=timeout)
        )

    def watch(self, sql: str, parameters: Parameters = ()) -> BlockingWatch[Rows]:
        """Returns an iterator that yields a query's current rows, and new ones whenever they change."""
        question = RowsOf(write_query(sql, parameters, _WATCH_TIMEOUT_S))
        return BlockingWatch(self._threads.run, lambda client: caller_of(client).watch(question))

    # ---- generated from `Database` by tools/generate_blocking.py; do not edit ----------------------------------------

    def execute(self, sql: str, parameters: Parameters = (), *, timeout: Timeout = DEFAULT) -> Rows:
        """Runs a statement in its own transaction. Returns its rows, `rowcount` and `lastrowid`.

        See `Database.execute` for details.
        """
        return self._run("execute()", lambda database: database.execute(sql, parameters, timeout=timeout))

    def executescript(self, script: str, *, timeout: Timeout = DEFAULT) -> list[Rows]:
        """Runs a SQL script, such as a schema file, in one transaction."""
        return self._run("executescript()", lambda database: database.executescript(script, timeout=timeout))

    def query(
        self, sql: str, parameters: Parameters = (), *, level: Level = "linearizable", timeout: Timeout = DEFAULT
    ) -> Rows:
        """Runs a read-only statement, and returns its rows.

        See `Database.query` for details.
        """
        return self._run("query()", lambda database: database.query(sql, parameters, level=level, timeout=timeout))
