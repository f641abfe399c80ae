"""The options and the output of commands that list things a page at a time."""

import shlex
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import click

from . import _options, _render, _service
from ._exit import CliError
lazy from ..kit import Shared
lazy from ..kit._connect import part_of

#: The most rows that one query asks for.
MAX_ROWS: Final = 10_000
DEFAULT_ROWS: Final = 1000

#: Returns a method such as `Shared.list_locks`.
Lister = Callable[["Shared"], Callable[..., Awaitable[Sequence[Any]]]]

limit_option = click.option(
    "--limit",
    type=click.IntRange(min=0),
    metavar="N",
    default=DEFAULT_ROWS,
    show_default=True,
    help="Show at most this many rows; 0 shows all.",
)
options = _options.combined(
    click.option("--prefix", default="", metavar="TEXT", help="Only list names that start with this text."),
    click.option("--after", metavar="NAME", help="Continue after this name, the last one of the previous page."),
    limit_option,
    _options.output_option,
)


@contextmanager
def page[T](
    addr: str,
    limit: int,
    read: Callable[[Shared, int], Awaitable[list[T]]],
    cursor: Callable[[Any], object] = lambda row: row[0],
) -> Iterator[list[T]]:
    """Yields the rows to print, and then says on stderr how to get the next page. `read` takes the number of rows that
    it should return."""
    rows = _service.ask(addr, lambda shared: read(shared, limit + 1 if limit else sys.maxsize))
    yield rows[: limit or None]
    if 0 < limit < len(rows):
        _render.line(f"there are more; continue with --after {_quoted(str(cursor(rows[limit - 1])))}", err=True)


def _quoted(text: str) -> str:
    """Returns a word that a shell reads as this text, even if it has characters that the output would escape."""
    if _render.printable(text) == text:
        return shlex.quote(text)
    return "$'" + "".join(chr(byte) if bytes([byte]).isalnum() else f"\\x{byte:02x}" for byte in text.encode()) + "'"


def print_rows(rows: Sequence[dict[str, Any]], columns: Sequence[str], output: str | None) -> None:
    """Prints the rows as JSON, or these fields of them as a table."""
    if _render.wants_json(output):
        _render.print_json(rows)
    else:
        # A plain dash stands for no value.
        cells = [['"-"' if row[name] == "-" else row[name] for name in columns] for row in rows]
        _render.console().print(_render.table(None, columns, cells))


def print_records(records: Sequence[Any], headings: Sequence[str], output: str | None) -> None:
    """Prints dataclasses, whose fields are in the order of the headings."""
    rows = [vars(record) for record in records]
    if not _render.wants_json(output):
        cells = ([f"{one:.6g}" if isinstance(one, float) else one for one in row.values()] for row in rows)
        rows = [dict(zip(headings, row)) for row in cells]
    print_rows(rows, headings, output)


def list_records(
    addr: str,
    lister: Lister,
    headings: Sequence[str],
    *,
    prefix: str,
    after: str | None,
    limit: int,
    output: str | None,
) -> None:
    """Prints a page of a method such as `Shared.list_locks`."""

    async def read(shared: Shared, most: int) -> list[Any]:
        rows: list[Any] = []
        while (size := min(most - len(rows), MAX_ROWS)) and (
            found := await lister(shared)(prefix, after=rows[-1].name if rows else after, limit=size)
        ):
            rows += found
        return rows

    with page(addr, limit, read, lambda record: record.name) as records:
        print_records(records, headings, output)


def show_record(
    addr: str, lister: Lister, headings: Sequence[str], name: str, output: str | None, *, if_absent: str
) -> None:
    """Prints the row of such a listing that has this name."""
    found = _service.ask(addr, lambda shared: lister(shared)(name, limit=1))
    if not found or found[0].name != name:
        raise CliError(if_absent)
    if _render.wants_json(output):
        _render.print_json(vars(found[0]))
    else:
        print_records(found, headings, output)


async def read_numbers(
    shared: Shared, part: str, query: Any, prefix: str = "", after: str | None = None, most: int = sys.maxsize
) -> list[tuple[str, int]]:
    """Collects the pages of a query such as `Dicts.name_page`, which maps names to numbers."""
    proxy, names = part_of(shared, part)
    rows: list[tuple[str, int]] = []
    while size := min(most - len(rows), MAX_ROWS):
        cursor = names.stored(rows[-1][0] if rows else after)
        if not (found := await proxy.call(query, names.stored(prefix), cursor, size)):
            break
        rows += sorted((names.local(name), number) for name, number in found.items())
    return rows


def list_numbers(
    addr: str,
    part: str,
    query: Any,
    headings: tuple[str, str],
    *,
    prefix: str,
    after: str | None,
    limit: int,
    output: str | None,
) -> None:
    """Prints a page of such a query."""
    with page(addr, limit, lambda shared, most: read_numbers(shared, part, query, prefix, after, most)) as rows:
        if _render.wants_json(output):
            _render.print_json(dict(rows))
        else:
            _render.console().print(_render.table(None, headings, rows))
