"""`raftify_cli sql`: statements, a shell and imports for a cluster of `SqliteStore`s."""

import asyncio
import contextlib
import re
import shlex
from collections.abc import Iterator, Sequence
from operator import length_hint
from typing import Any, Final

import click
from click.core import ParameterSource

lazy from raftify_ffi import RaftServiceClient

from .._errors import Refused
from .._model.url import duration_option
from .._util.escape import escape
from . import _arguments, _calls, _cluster, _endpoints, _options, _render
from ._exit import CliError, ExitCode
lazy from .._calls.caller import caller_of
lazy from .._sql.client.blocking_sessions import BlockingSession
lazy from .._sql.client.queries import run_query
lazy from .._sql.client.results import Result
lazy from .._sql.client.scripts import check_comments, statements_of
lazy from .._sql.client.sessions import Settings
lazy from .._sql.client.termination import terminate
lazy from .._sql.errors import QUERY_WRITES
lazy from ..kit import Rows, SqliteStore
lazy from . import _sql_dumps
lazy from ._sql_shell import Shell

#: A result is formatted one page at a time. A page ends after this many values, or this much text.
_PAGE_VALUES: Final = 10_000
_PAGE_CHARS: Final = 512 << 10
#: The minimum width of a column in a table that must wrap. If the terminal is narrower, each row gets its own table.
_MIN_COLUMN_CHARS: Final = 12
#: Text that a table puts in quotes, because it would look like a value of another type, or like such quoted text.
_AMBIGUOUS_TEXT: Final = re.compile(r"[\s']*(NULL|-?Infinity|base64:\S*)[\s']*")
_TRANSACTION_ID: Final = re.compile(r"[0-9a-f]{8}")


def run(addr: str, sql: str, parameters: Sequence[str], timeout: float, output: str | None) -> None:
    """Runs one statement, as a query if it changes nothing and otherwise on every node, or several in one
    transaction."""
    check_comments(sql)
    statements = statements_of(sql)
    if len(statements) > 1 and parameters:
        raise CliError(
            "parameters are for one statement, and these are several; write the values there", ExitCode.USAGE
        )

    if len(statements) == 1:
        (sql,) = statements

    per_batch = not _has_timeout_option()

    async def work(client: RaftServiceClient) -> Sequence[Result]:
        db = SqliteStore.on(client)
        if len(statements) > 1:
            return await db.executescript(sql, timeout=timeout)
        try:
            return [await run_query(caller_of(client), sql, parameters, timeout, per_batch=per_batch)]
        except Refused as error:
            if error.code != QUERY_WRITES:
                raise
        return [await db.execute(sql, parameters, timeout=timeout)]

    with _on_database():
        _show(_cluster.change(addr, timeout, work), output)


def _end_transaction(addr: str, name: str, timeout: float, output: str | None) -> None:
    with _on_database():
        owner = _cluster.change(addr, timeout, lambda client: terminate(caller_of(client), name, timeout))
    if _render.wants_json(output):
        _render.print_json({"ended": name, "client": owner})
    else:
        click.echo(f"rolled back transaction {name} of {escape(owner)}")


def _checked_transaction(_context: click.Context, _parameter: click.Parameter, text: str | None) -> str | None:
    if text is not None and not _TRANSACTION_ID.fullmatch(text := text.strip().lower()):
        raise click.BadParameter(
            f"{text!r} is not a transaction id; use the 8 characters that raftify_cli health shows"
        )
    return text


def _has_timeout_option() -> bool:
    return click.get_current_context().get_parameter_source("timeout") is not ParameterSource.DEFAULT


@contextlib.contextmanager
def _on_database() -> Iterator[None]:
    """Explains the error of a cluster that has no database."""
    try:
        yield
    except Refused as error:
        if error.code != "raftify.wrong_call":
            raise
        raise CliError(
            "this cluster replicates a class, not an SQL database; use raftify_cli call and query, or start a new "
            "cluster with raftify_cli serve --sql",
            ExitCode.REJECTED,
        ) from None


@contextlib.contextmanager
def _session(addrs: Sequence[str], timeout: float) -> Iterator[BlockingSession]:
    """Connects for the shell or an import. Their statements get more time, unless --timeout is given."""
    asyncio.run(_cluster.first_alive(addrs, timeout))
    settings = Settings(addrs, _cluster.chosen_credentials(), timeout, pragmas={"foreign_keys": 1})
    settings.is_stale = _endpoints.reads_stale()
    if (url := _endpoints.chosen_url()) is not None and "statement_timeout" in url.options:
        settings.statement_timeout = duration_option("statement_timeout", url.options["statement_timeout"])
    if _has_timeout_option():
        settings.statement_timeout = timeout
    with _on_database(), contextlib.closing(BlockingSession(settings)) as session:
        session.call(lambda it: it.db.query("SELECT 1", timeout=timeout))
        yield session


def _show(found: Sequence[Result], output: str | None) -> None:
    if _render.wants_json(output):
        if len(found) == 1 and found[0].columns:
            _render.print_json_array(map(_plain_rows, _pages(found[0])))
        else:
            shown = [_plain(rows) for rows in found]
            _render.print_json(shown[0] if len(shown) == 1 else shown)
        return
    for rows in found:
        if rows.columns:
            printed = 0
            for page in _pages(rows):
                _print(page, printed + 1)
                printed += len(page)
    changes = [rows.rowcount for rows in found if not rows.columns]
    if changes:
        click.echo(f"{sum(changes)} {'row' if sum(changes) == 1 else 'rows'} changed")


def _pages(result: Result) -> Iterator[Rows]:
    """Yields the rows of a result in at least one page."""
    page, chars = Rows(columns=result.columns), 0
    for row in result:
        if chars >= _PAGE_CHARS or len(page) * len(row) >= _PAGE_VALUES:
            yield page
            page, chars = Rows(columns=result.columns), 0
        page.append(row)
        chars += sum(map(length_hint, row))
    yield page


def _plain_rows(page: Rows) -> Any:
    return _calls.plain(page.dicts())


def _plain(rows: Result) -> Any:
    """Converts the result of a statement to values that JSON supports."""
    return [row for page in _pages(rows) for row in _plain_rows(page)] if rows.columns else {"changed": rows.rowcount}


def _cell(value: object) -> object:
    if value is None:
        return _render.styled("NULL", style="dim")
    shown = _calls.plain(value)
    return f"'{shown}'" if isinstance(shown, str) and _AMBIGUOUS_TEXT.fullmatch(shown) else shown


def _print(rows: Rows, first_number: int) -> None:
    """Prints a page of rows for people."""
    console = _render.console()
    plain = [[_cell(value) for value in row] for row in rows]
    table = _render.table(None, rows.columns, plain)
    whole = console.measure(table, options=console.options.update(max_width=1 << 20)).maximum
    if plain and whole > console.width and len(rows.columns) * _MIN_COLUMN_CHARS > console.width:
        for number, row in enumerate(plain, start=first_number):
            console.print(
                _render.table(f"row {number}", ("column", "value"), list(zip(rows.columns, row, strict=True)))
            )
    else:
        console.print(table)


@click.command("sql", short_help="Run SQL on a cluster whose state is an SQLite database.", **_options.OPTIONS_FIRST)
@_options.online
@_options.any_node
@click.option(
    "--import",
    "file",
    metavar="FILE",
    callback=_arguments.path_or_stream,
    help="Import an SQL dump or an SQLite database file into an empty database, in chunks. Use - for stdin.",
)
@click.option(
    "--stale", is_flag=True, help="Only read, from one node whose rows may be out of date. Needs no majority."
)
@click.option(
    "--end-transaction",
    "transaction",
    metavar="ID",
    callback=_checked_transaction,
    help="Roll back the transaction that holds the write lock, if it has this id. status and health show the id.",
)
@click.argument("statement", required=False)
@click.argument("parameters", metavar="[PARAMETER]...", nargs=-1, type=click.UNPROCESSED)
def sql(
    addr: str,
    statement: str | None,
    parameters: tuple[str, ...],
    file: str | None,
    stale: bool,
    transaction: str | None,
    timeout: float,
    output: str | None,
) -> None:
    """Run a statement on a cluster of SqliteStores, and show its rows:

        raftify_cli sql "SELECT * FROM stock WHERE item = ?" chair

    Options go first. The parameters are text. A query sees every acknowledged write, unless you pass --stale.

    Several statements are one transaction. They may come from stdin:

        raftify_cli sql - < schema.sql

    Without a statement, it starts a shell. Enter .help for its commands, which also work as the statement:

        raftify_cli sql .dump > dump.sql

    Unless you pass --timeout, a large result may take as long as its rows keep arriving, and a statement in the shell
    or in an import may take 60 seconds.
    """
    addrs = _cluster.split_addrs([addr])
    if (url := _endpoints.chosen_url()) is not None and url.prefix:
        raise CliError(
            f"the URL has the prefix {url.prefix}, but a cluster has one database; remove it", ExitCode.USAGE
        )
    if transaction is not None:
        if statement is not None or file is not None or stale:
            raise click.UsageError("--end-transaction cannot be combined with a statement, --import or --stale")
        return _end_transaction(addr, transaction, timeout, output)
    if file is not None and stale:
        raise click.UsageError("--import cannot be combined with --stale, which only reads")
    if file is not None and statement is not None:
        raise click.UsageError("--import cannot be combined with a statement")
    if file is not None or statement == "-":
        with _sql_dumps.opened(file or "-") as source:
            if file is None and not _sql_dumps.is_loadable(source):
                return run(addr, "".join(source.lines()), parameters, timeout, output)
            with _session(addrs, timeout) as session:
                load = _sql_dumps.load if file is None else _sql_dumps.import_source
                _show([Rows(rowcount=load(session, source))], output)
    elif statement is None or statement.startswith("."):
        with _session(addrs, timeout) as session:
            shell = Shell(session, lambda rows: _show([rows], output))
            shell.run(statement and " ".join([statement, *map(shlex.quote, parameters)]))
    else:
        run(addr, statement, parameters, timeout, output)


COMMANDS = (sql,)
