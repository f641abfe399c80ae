"""The options and the output of commands that list things by name, a page at a time."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, astuple
from typing import TYPE_CHECKING, Any, Final

import click

from . import _options, _render, _service

if TYPE_CHECKING:
    from ..kit import Shared

#: The most rows that one query asks for.
MAX_ROWS: Final = 10_000

limit_option = click.option(
    "--limit", type=click.IntRange(1, MAX_ROWS), default=1000, show_default=True, help="Show at most this many rows."
)
options = _options.combined(
    click.option("--prefix", default="", metavar="TEXT", help="Only list names that start with this text."),
    click.option("--after", metavar="NAME", help="Continue after this name, the last one of the previous page."),
    limit_option,
    _options.output_option,
)


def print_rows(rows: Sequence[Any], columns: Sequence[str], output: str | None) -> None:
    """Prints dataclasses, whose fields are in the order of the columns."""
    if _render.wants_json(output):
        _render.print_json([asdict(row) for row in rows])
        return
    cells = [[f"{one:.6g}" if isinstance(one, float) else one for one in astuple(row)] for row in rows]
    _render.console().print(_render.table(None, columns, cells))


def print_page(
    addr: str,
    lister: Callable[[Shared], Callable[..., Awaitable[Sequence[Any]]]],
    columns: Sequence[str],
    *,
    prefix: str,
    after: str | None,
    limit: int,
    output: str | None,
) -> None:
    """Prints a page of a method such as `Shared.list_locks`. If there are more rows, it says so on stderr."""

    async def read(shared: Shared) -> list[Any]:
        rows: list[Any] = []
        while len(rows) <= limit and (
            page := await lister(shared)(prefix, after=rows[-1].name if rows else after, limit=limit + 1 - len(rows))
        ):
            rows += page
        return rows

    rows = _service.ask(addr, read)
    print_rows(rows[:limit], columns, output)
    if len(rows) > limit:
        _render.line(f"there are more; continue with --after {shlex.quote(rows[limit - 1].name)}", err=True)
