"""PEP 249's connection and cursor. Transactions are managed by `_sql/client/sessions.py`."""

import contextlib
import re
import sqlite3
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final

from .._calls.call_marks import LATEST
from .._calls.read_scope import ReadScope, scope_began
from .._errors import ClusterMismatch, InvalidArgument, InvalidConfig, RaftError, Refused
from .._ffi.durations import Duration
from .._model.credentials import Credential
from .._sql.client.blocking_sessions import BlockingSession
from .._sql.client.results import Result
from .._sql.client.scripts import statements_of
from .._sql.client.sessions import Session
from .._sql.format import VALUE_TYPES, Parameters
from .._sql.syntax import Kind, Syntax, classify
from .._sql.tokens import quoted, tokens_of
from ._converters import converted, requesting_types
from ._functions import DEFINE_ON_NODES, check_definition
from ._unsupported import rejecting_unsupported
from ._url import parse_url
lazy from .._sql.local.queries import LocalQueries

RowFactory = Callable[[Any, tuple[Any, ...]], Any]

#: The default of `Connection.autocommit`, as in `sqlite3`.
LEGACY_TRANSACTION_CONTROL: Final = -1

CLOSED: Final = "Cannot operate on a closed database."
_ISOLATION_LEVELS: Final = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")
_MISSING_FUNCTION: Final = re.compile(r"(?:no such|unknown) (?:function|collation sequence): (.*?)(?:\(\))?(?:;|$)")
_GENERIC_ERROR: Final[dict[str, object]] = {"sqlite_errorcode": 1, "sqlite_errorname": "SQLITE_ERROR"}


class IntegerOverflow(sqlite3.ProgrammingError, OverflowError):
    """A parameter is too large. It is an `OverflowError`, as in `sqlite3`."""


def _as_sqlite_error(error: RaftError, registered: Container[str] = ()) -> Exception:
    """Converts an error to one of `sqlite3`'s, and keeps its `committed` and `retryable` attributes. `registered` has
    the names of the connection's own functions and collations, in lower case."""
    kind: type[Exception] = sqlite3.OperationalError
    message, details = str(error), {}
    if isinstance(error, (InvalidArgument, InvalidConfig)):
        kind = IntegerOverflow if "64-bit SQLite integer" in message else sqlite3.ProgrammingError
    elif isinstance(error, Refused):
        kind = getattr(Connection, str(error.code).removeprefix("sqlite3."), kind)
        details = _GENERIC_ERROR if kind is sqlite3.OperationalError else {}
        details = details | (error.data if isinstance(error.data, dict) else {})
        if error.code == "raftify.wrong_call":
            message = "this cluster has no SQL database; start its nodes with `raftify_cli serve --sql`"
        if (missing := _MISSING_FUNCTION.search(message)) and missing[1].lower() in registered:
            message += (
                "; you have registered it on this connection, but SQL runs on the nodes, which do not have it. "
                f"{DEFINE_ON_NODES}"
            )
    raised = kind(message)
    vars(raised).update({name: details.get(name) for name in ("sqlite_errorcode", "sqlite_errorname")})
    vars(raised).update(committed=error.committed, retryable=error.retryable)
    return raised


@contextlib.contextmanager
def sqlite_errors() -> Iterator[None]:
    try:
        yield
    except RaftError as error:
        raise _as_sqlite_error(error) from error


def connect(
    url: str,
    timeout: Duration | None = None,
    *,
    isolation_level: str | None = "",
    check_same_thread: bool = False,
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    detect_types: int = 0,
    cached_statements: int = 128,
    uri: bool = False,
    token: Credential | None = None,
) -> Connection:
    """Connects to a cluster of `SqliteStore`s.

    Args:
        url: The nodes and options, as in `raftify://ann:7001?node=bob:7001&foreign_keys=on`. With
            `local=HOST:PORT`, queries outside transactions run on the file of that node, which must be on this host.
        timeout: How many seconds to wait for the connection, and for the write lock. Overrides the URL's `timeout`,
            which defaults to 5.
        isolation_level: None for autocommit. Otherwise `INSERT`, `UPDATE`, `DELETE` and `REPLACE` begin a transaction.
        check_same_thread: Ignored, because any thread may use the connection.
        autocommit: True or False to override `isolation_level`. See `Connection.autocommit`.
        detect_types: `PARSE_DECLTYPES`, `PARSE_COLNAMES` or both, to apply the converters of `register_converter`.
        cached_statements: Ignored, because the nodes prepare the statements.
        uri: Ignored, because `url` is always a URL.
        token: A token from `raftify_cli secret token`. Without it or the URL's `token_file`, the variables apply, such
            as `RAFTIFY_ACCESS_TOKEN`.

    Raises:
        ProgrammingError: The URL is invalid.
        OperationalError: The cluster did not answer.
    """
    with sqlite_errors():
        settings = parse_url(url, timeout, token=token)
        return Connection(BlockingSession(settings), isolation_level, autocommit, detect_types)


def _connect(runner: BlockingSession) -> tuple[int, ...]:
    """Waits for the cluster, and returns its version of SQLite."""

    async def version(session: Session) -> tuple[int, ...]:
        found = await session.db.query("SELECT sqlite_version()", timeout=max(session.settings.lock_timeout, 5.0))
        return tuple(map(int, found[0][0].split(".")))

    try:
        return runner.call(version)
    except ClusterMismatch:
        runner.replace_client()
        return runner.call(version)


@rejecting_unsupported
class Connection:
    """A connection, like `sqlite3.Connection`. Create one with `connect`.

    As a context manager, it commits when the block ends and rolls back if the block raises. It stays open.
    """

    Warning, Error, InterfaceError = sqlite3.Warning, sqlite3.Error, sqlite3.InterfaceError
    DatabaseError, DataError, OperationalError = sqlite3.DatabaseError, sqlite3.DataError, sqlite3.OperationalError
    IntegrityError, InternalError = sqlite3.IntegrityError, sqlite3.InternalError
    ProgrammingError, NotSupportedError = sqlite3.ProgrammingError, sqlite3.NotSupportedError

    #: Converts the UTF-8 bytes of each `TEXT` value in a result. `str` decodes them.
    text_factory: Any = str

    def __init__(
        self,
        runner: BlockingSession,
        isolation_level: str | None = "",
        autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
        detect_types: int = 0,
    ) -> None:
        #: The flags that `connect` was given for converting values.
        self.detect_types = detect_types
        self._runner = runner
        self._local: LocalQueries | None = None
        if runner.settings.local is not None:
            self._local = LocalQueries(runner.settings.local, runner)
        self._closed = False
        self._registered: set[str] = set()
        self._autocommit: bool | int = LEGACY_TRANSACTION_CONTROL
        #: The default `row_factory` of new cursors, such as `sqlite3.Row`.
        self.row_factory: RowFactory | None = None
        try:
            with sqlite_errors():
                #: The version of SQLite on the nodes.
                self.sqlite_version_info = self._wait_for_cluster()
            self.isolation_level = isolation_level
            self.autocommit = autocommit
        except BaseException:
            self.close()
            raise

    def _wait_for_cluster(self) -> tuple[int, ...]:
        """Returns the cluster's version of SQLite. Django's connections override it, because they already know it."""
        return _connect(self._runner)

    def _check_open(self) -> None:
        if self._closed:
            raise sqlite3.ProgrammingError(CLOSED)

    def _call[T](self, work: Callable[[Session], Awaitable[T]]) -> T:
        if self._closed:
            raise sqlite3.ProgrammingError(CLOSED)
        try:
            return self._runner.call(work)
        except RaftError as error:
            raise _as_sqlite_error(error, self._registered) from error

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        self._check_open()
        return self._runner.session.in_transaction

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection has inserted, updated or deleted, including through triggers and
        foreign keys. As in `sqlite3`, a rollback does not lower it."""
        self._check_open()
        return self._runner.session.total_changes

    @property
    def autocommit(self) -> bool | int:
        """How transactions begin, as in `sqlite3`.

        - True: only `BEGIN` begins one, and `commit` and `rollback` do nothing. Setting it commits the open one.
        - False: one is always open. `commit` and `rollback` begin the next.
        - `LEGACY_TRANSACTION_CONTROL`: `isolation_level` decides.
        """
        self._check_open()
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: bool | int) -> None:
        if not isinstance(mode, bool) and not (isinstance(mode, int) and mode == LEGACY_TRANSACTION_CONTROL):
            raise ValueError(f"autocommit={mode!r}: it must be True, False or LEGACY_TRANSACTION_CONTROL")
        was_open, previous = self.in_transaction, self._autocommit
        self._set_mode(mode)
        if mode is True and was_open:
            try:
                self._call(Session.commit)
            except BaseException:
                if self._runner.session.is_aborted:  # in the new mode, `commit` would succeed and `rollback` do nothing
                    self._set_mode(previous)
                raise
        elif mode is False and not was_open:
            self._call(lambda session: session.execute("BEGIN"))

    def _set_mode(self, mode: bool | int) -> None:
        self._autocommit, self._runner.session.settings.starts_in_transaction = mode, mode is False

    @property
    def _is_legacy(self) -> bool:
        return self._autocommit == LEGACY_TRANSACTION_CONTROL

    def _execute(self, sql: str, rows: list[Parameters], syntax: Syntax) -> tuple[Result, int]:
        """Runs a cursor's statement. Returns its result, and the rowid of the connection's latest insert."""
        if self._local is not None and syntax.verb in ("SELECT", "VALUES"):
            result = self._local.run(sql, rows[0], self._scope_began(), self._call)
            if result is not None:
                return result, self._runner.session.counters.last_row_id
        begin = self._isolation_level if self._autocommit == LEGACY_TRANSACTION_CONTROL else None
        return self._call(partial(Session.run, sql=sql, rows=rows, syntax=syntax, begin=begin))

    def _scope_began(self) -> float:
        return scope_began(self)

    def read_scope(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context manager in which this connection's local queries share one barrier, for up to a second.

        They see every write that was acknowledged before the block began, or before the latest remote statement or kit
        call of this process ended. They may miss a later one that you have learned of in another way, so call `refresh`
        then. The scope belongs to the current thread or task. Without `local=` in the URL, it has no effect.
        """
        self._check_open()
        return ReadScope(self)

    def refresh(self) -> None:
        """Makes the next query of a read scope see every write that has been acknowledged by now."""
        self._check_open()
        LATEST.ended()

    def check_local(self) -> None:
        """Checks that queries can run on the file of the node that `local=` names, if the URL has that option.

        Raises:
            ProgrammingError: The node is on another host or in another cluster, or this process may not read its file.
            OperationalError: The node cannot be used at the moment.
        """
        if self._local is not None:
            self._call(self._local.check)

    @property
    def isolation_level(self) -> str | None:
        """None for autocommit. Setting it to None calls `commit`. It has no other effect once you set `autocommit`."""
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None:
            self.commit()
        elif str(level).upper() not in _ISOLATION_LEVELS:
            raise ValueError(f"isolation_level={level!r}: it must be None, '', 'DEFERRED', 'IMMEDIATE' or 'EXCLUSIVE'")
        self._isolation_level = level and level.upper()

    def cursor(self, factory: Callable[[Connection], Cursor] | None = None) -> Cursor:
        """Returns a new cursor. `factory` can be a subclass of `Cursor`."""
        self._check_open()
        cursor = (factory or Cursor)(self)
        if not isinstance(cursor, Cursor):
            raise TypeError(f"factory must return a Cursor, not {type(cursor).__name__}")
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Runs a statement on a new cursor, and returns the cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Cursor:
        """Runs a statement for each row of parameters on a new cursor, and returns the cursor."""
        return self.cursor().executemany(sql, rows)

    def executescript(self, script: str, /) -> Cursor:
        """Runs a script on a new cursor, and returns the cursor."""
        return self.cursor().executescript(script)

    def _run_script(self, script: str) -> None:
        with sqlite_errors():
            statements = statements_of(script)
        if self._is_legacy:
            self.commit()
        for sql in statements:
            self._call(partial(Session.execute_spooled, sql=sql))

    def commit(self) -> None:
        """Commits the open transaction, if there is one.

        If this raises, the error's `committed` is the outcome. Unless a deferred foreign key was violated, statements and
        commits then keep raising until you roll back.
        """
        self._end_transaction("COMMIT")

    def rollback(self) -> None:
        """Rolls back the open transaction, if there is one."""
        try:
            self._end_transaction("ROLLBACK")
        except sqlite3.Error:
            raise
        except BaseException:  # a signal has interrupted it, and pools and frameworks do not call it again
            self._end_transaction("ROLLBACK")
            raise

    def _end_transaction(self, sql: str) -> None:
        if self.autocommit is False:
            self._call(lambda session: session.end_and_begin(sql))
        elif self._is_legacy and self.in_transaction:
            self._call(Session.commit if sql == "COMMIT" else Session.rollback)

    def close(self) -> None:
        """Rolls back the open transaction, and closes the connection. Closing is idempotent."""
        if not self._closed:
            self._closed = True
            self._runner.close()

    def create_function(self, *arguments: Any, **named: Any) -> None:
        """Accepts a function with the arguments of `sqlite3`, but never calls it in a statement, because SQL runs on the
        nodes. If they define a function of that name, theirs runs. Otherwise a statement that needs it fails.

        Raises:
            NotSupportedError: It would replace a built-in function, such as `lower`, and the nodes do not replace that.
        """
        self._register("function", *_in_order(arguments, named, "name", "narg", "func"))

    def create_aggregate(self, *arguments: Any, **named: Any) -> None:
        """Like `create_function`, for an aggregate."""
        self._register("aggregate", *_in_order(arguments, named, "name", "n_arg", "aggregate_class"))

    def create_window_function(self, *arguments: Any, **named: Any) -> None:
        """Like `create_function`, for a window function."""
        self._register("aggregate", *_in_order(arguments, named, "name", "num_params", "aggregate_class"))

    def create_collation(self, *arguments: Any, **named: Any) -> None:
        """Like `create_function`, for a collation."""
        name, compare = _in_order(arguments, named, "name", "callable")
        self._register("collation", name, 2, compare)

    def _register(self, kind: str, name: str, count: int, target: Callable[..., Any] | None) -> None:
        self._check_open()
        if target is not None:
            with sqlite_errors():
                check_definition(self._runner, (kind, str.lower(name), count), target)
            self._registered.add(name.lower())

    def __enter__(self) -> Connection:
        self._check_open()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None:
            return self.rollback()
        try:
            self.commit()
        except BaseException:
            self.rollback()
            raise


@rejecting_unsupported
class Cursor:
    """A cursor, like `sqlite3.Cursor`. `execute` receives all rows, so fetching them never waits for the cluster.

    Beyond a few megabytes, they are kept in a temporary file until the cursor has returned them all, runs another
    statement or is closed.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory
        self.arraysize = 1
        #: A 7-tuple for each column, of which only the name is set. None if the statement returns no rows.
        self.description: tuple[tuple[Any, ...], ...] | None = None
        #: The number of rows that the last statement changed, or -1 if it was not DML.
        self.rowcount = -1
        #: The rowid of the connection's latest insert, as of the last `execute`.
        self.lastrowid: int | None = None
        self._rows: Iterator[tuple[Any, ...]] = iter(())
        self._columns: tuple[str, ...] = ()
        self._closed = False

    def _check_open(self) -> None:
        if self._closed or self.connection._closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor." if self._closed else CLOSED)

    def _run(self, sql: str, rows: Iterable[Any], syntax: Syntax) -> int:
        """Runs a statement, and returns the rowid of the connection's latest insert."""
        self._check_open()
        self._rows, self.rowcount, self.description = iter(()), -1, None
        adapted, types = _adapted(sql, rows), self.connection.detect_types
        if types & sqlite3.PARSE_DECLTYPES:
            sql = requesting_types(sql, syntax)
        result, row_id = self.connection._execute(sql, adapted, syntax)
        self._columns, self._rows = converted(result, types) if types else (result.columns, iter(result))
        if self._columns:
            self.description = tuple([(name, None, None, None, None, None, None) for name in self._columns])
        self.rowcount = result.rowcount if syntax.kind is Kind.WRITE else -1
        return row_id

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Runs one statement, with a sequence or a mapping of parameters."""
        syntax = _syntax_of(sql)
        row_id = self._run(sql, [parameters], syntax)
        if syntax.verb or syntax.kind is not Kind.READ:  # otherwise it is empty
            self.lastrowid = row_id
        return self

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Cursor:
        """Runs a DML statement once for each row of parameters."""
        if (syntax := _syntax_of(sql)).kind is not Kind.WRITE:
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        self._run(sql, rows, syntax)
        return self

    def executescript(self, script: str, /) -> Cursor:
        """Runs the statements one by one. Use `BEGIN` and `COMMIT` to group them.

        It first commits the open transaction, unless you have set the connection's `autocommit`.
        """
        self._check_open()
        self.connection._run_script(script)
        return self

    def __iter__(self) -> Cursor:
        return self

    def __next__(self) -> Any:
        self._check_open()
        row, factory = next(self._rows), self.row_factory
        if (convert := self.connection.text_factory) is not str:
            row = tuple(convert(value.encode()) if type(value) is str else value for value in row)
        if factory is None:
            return row
        is_row = isinstance(factory, type) and issubclass(factory, sqlite3.Row)
        return factory(_sqlite_cursor(self._columns) if is_row else self, row)

    def fetchone(self) -> Any:
        """Returns the next row, or None."""
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to `size` rows, or up to `arraysize`."""
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Any]:
        """Returns the remaining rows."""
        return list(self)

    def close(self) -> None:
        """Discards the remaining rows, and closes the cursor."""
        self._closed, self._rows = True, iter(())

    def setinputsizes(self, sizes: object, /) -> None:
        """Does nothing, as PEP 249 allows."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Does nothing, as PEP 249 allows."""


def _in_order(arguments: tuple[Any, ...], named: dict[str, Any], *parameters: str) -> list[Any]:
    """Returns the values of these parameters, whether they were passed by position or by name."""
    values = dict(zip(parameters, arguments)) | named
    for name in parameters:
        if name not in values:
            raise TypeError(f"the argument {name!r} is missing")
    return [values[name] for name in parameters]


def _syntax_of(sql: object) -> Syntax:
    if not isinstance(sql, str):
        raise TypeError(f"SQL must be a str, not {type(sql).__name__}")
    return classify(sql)


def _adapted(sql: str, rows: Iterable[Any]) -> list[Parameters]:
    """Applies `sqlite3`'s adapters, such as those for dates, to each row of parameters."""
    plain = VALUE_TYPES.difference(dict(list(sqlite3.adapters)))  # its keys are (type, protocol)
    names: list[str] | None = None

    def adapt(value: Any) -> Any:
        return value if type(value) in plain else sqlite3.adapt(value, sqlite3.PrepareProtocol, value)

    def adapt_row(row: Any) -> Parameters:
        nonlocal names
        if not hasattr(row, "__getitem__"):
            raise sqlite3.ProgrammingError(f"parameters must be a sequence or a mapping, not {type(row).__name__}")
        if not isinstance(row, Mapping):
            return list(map(adapt, row))
        # As in `sqlite3`, a mapping can have defaults, and unused values of any type.
        if names is None:
            names = [token[0][1:] for token in tokens_of(sql) if token[0][0] in ":@$?"]
        values = {name: value for name, value in row.items() if type(value) in plain}
        for name in names:
            try:
                value = row[name]
            except LookupError:
                continue  # SQLite reports it
            values[name] = adapt(value)
        return values

    adapted: list[Parameters] = []
    for row in rows:
        is_plain = type(row) in (list, tuple) and plain.issuperset(map(type, row))
        adapted.append(list(row) if is_plain else adapt_row(row))
    return adapted


@lru_cache(maxsize=256)
def _sqlite_cursor(columns: tuple[str, ...]) -> sqlite3.Cursor:
    """Returns a cursor with these columns, because `sqlite3.Row` takes its names only from a real one."""
    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        return db.execute("SELECT " + ", ".join(f"0 AS {quoted(name)}" for name in columns))
