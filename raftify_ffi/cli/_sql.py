"""`raftify_cli sql`: statements for a cluster of `SqliteStore`s."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
from rich.measure import Measurement

from .._errors import Refused
from . import _arguments, _calls, _cluster, _options, _render
from ._exit import CliError, ExitCode

if TYPE_CHECKING:
    from raftify_ffi import RaftServiceClient

    from ..kit._sqlite import Rows

#: The least characters for a column of a table that has to be folded. With less, each row gets a table of its own.
_MIN_COLUMN_CHARS: Final = 12


def run(addrs: Sequence[str], sql: str, parameters: Sequence[str], timeout: float, output: str | None) -> None:
    """Runs one statement, as a query if it changes nothing and otherwise on every node, or several in one
    transaction."""
    from ..kit._sqlite import SqliteStore
    from ..kit._sqlite.rules import CHANGES
    from ..kit._sqlite.scripts import statements_of

    statements = statements_of(sql)
    if len(statements) > 1 and parameters:
        raise CliError(
            "parameters are for one statement, and these are several; write the values there", ExitCode.USAGE
        )

    if len(statements) == 1:
        (sql,) = statements

    async def work(client: RaftServiceClient) -> list[Rows]:
        db = SqliteStore.on(client)
        if len(statements) > 1:
            return await db.executescript(sql, timeout=timeout)
        try:
            return [await db.query(sql, parameters, timeout=timeout)]
        except Refused as error:
            if error.code != CHANGES:
                raise
        return [await db.execute(sql, parameters, timeout=timeout)]

    try:
        found = _cluster.change(addrs, timeout, work)
    except Refused as error:
        if error.code != "raftify.wrong_call":
            raise
        raise CliError(
            "the state of this cluster is a class, and no SqliteStore; it takes: raftify_cli call and query",
            ExitCode.REJECTED,
        ) from None
    if _render.wants_json(output):
        shown = [_plain(rows) for rows in found]
        _render.print_json(shown if len(shown) > 1 else shown[0])
        return
    for rows in found:
        if rows.columns:
            _print(rows)
    changes = [rows.rowcount for rows in found if not rows.columns]
    if changes:
        click.echo(f"{sum(changes)} {'row' if sum(changes) == 1 else 'rows'} changed")


def _plain(rows: Rows) -> Any:
    """Returns what a statement has returned as JSON can hold it."""
    return _calls.plain(rows.dicts()) if rows.columns else {"changed": rows.rowcount}


def _print(rows: Rows) -> None:
    """Prints the rows of a statement for people."""
    console = _render.console()
    plain = [_calls.plain(row) for row in rows]
    table = _render.table(None, rows.columns, plain)
    whole = Measurement.get(console, console.options.update(max_width=1 << 20), table).maximum
    if plain and whole > console.width and len(rows.columns) * _MIN_COLUMN_CHARS > console.width:
        for number, row in enumerate(plain, start=1):
            console.print(
                _render.table(f"row {number}", ("column", "value"), list(zip(rows.columns, row, strict=True)))
            )
    else:
        console.print(table)


@click.command("sql", short_help="Run SQL on a cluster whose state is an SQLite database.", **_options.OPTIONS_FIRST)
@_options.online
@_options.any_node
@click.argument("statement")
@click.argument("parameters", metavar="[PARAMETER]...", nargs=-1, type=click.UNPROCESSED)
def sql(addr: str, statement: str, parameters: tuple[str, ...], timeout: float, output: str | None) -> None:
    """Run a statement on a cluster of SqliteStores, and show its rows:

        raftify_cli sql 127.0.0.1:7001 "SELECT * FROM stock WHERE item = ?" chair

    Options stand before ADDR. The parameters are text. A statement that changes nothing sees everything that
    was acknowledged before.

    Several statements are one transaction. They may come from stdin:

        raftify_cli sql 127.0.0.1:7001 - < schema.sql
    """
    text = _arguments.read_bytes("-").decode(errors="surrogateescape") if statement == "-" else statement
    run(_cluster.split_addrs([addr]), text, parameters, timeout, output)


COMMANDS = (sql,)
