"""Output: a table for people, JSON for programs. Control characters are escaped here, so commands pass
their text unchanged.

Importing `rich` is slow, so only the functions that need it do that.
"""

import json
import os
import shutil
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TextIO

import click
lazy from rich import box
lazy from rich.console import Console, ConsoleOptions, RenderResult
lazy from rich.measure import Measurement
lazy from rich.table import Table
lazy from rich.text import Text

from .._util.escape import escape, escape_json
from ._exit import InvalidUsage, failing_at_broken_pipe, one_line
lazy from ._console import EscapingConsole

#: The longest text of one value in a table. In JSON it is never cut.
TABLE_WIDTH = 96
#: A width that no table reaches.
UNLIMITED_WIDTH = 10_000


def say(output: str | None, sentence: str, facts: Mapping[str, object]) -> None:
    """Says what was done, or gives the same as JSON."""
    if wants_json(output):
        print_json(facts)
    else:
        line(sentence)


def confirm(question: str, without_terminal: str) -> None:
    """Asks before a destructive step, and raises unless the answer is yes."""
    if sys.stdin is None or not sys.stdin.isatty():
        raise InvalidUsage(f"nothing was done; {without_terminal}")
    with failing_at_broken_pipe():
        click.confirm(question, abort=True, err=True)


def line(text: str, *, err: bool = False) -> None:
    """Writes one line, without wrapping it."""
    (to_stderr if err else click.echo)(printable(text))


def to_stderr(text: str) -> None:
    """Ignores a closed pipe, which must not end the command or change its exit code."""
    try:
        click.echo(text, err=True)
    except BrokenPipeError:
        _discard(sys.stderr)


def raw(text: str) -> None:
    """Writes a value: unchanged to a pipe or file, and to a terminal with only its line breaks and tabs unescaped."""
    # Without `color`, click would remove escape sequences from the value.
    click.echo(escape(text, keep="\n\t") if sys.stdout.isatty() else text, color=True)


def paragraph(text: str, *, err: bool = False) -> None:
    """Writes prose. A terminal would break its lines in the middle of words."""
    text = printable(text)
    if (sys.stderr if err else sys.stdout).isatty():
        width = shutil.get_terminal_size().columns
        text = textwrap.fill(text, width, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)
    (to_stderr if err else click.echo)(text)


def wants_json(output: str | None) -> bool:
    """Returns whether the output is JSON. The option `-o` decides. Without it a terminal gets a
    table, and everything else gets JSON."""
    return output == "json" if output is not None else not sys.stdout.isatty()


def printable(text: str) -> str:
    """Returns the text on one line, with control characters and those that stdout cannot encode escaped."""
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    return escape(text).encode(encoding, "backslashreplace").decode(encoding)


def print_json(value: object) -> None:
    click.echo(escape_json(json.dumps(value, indent=2, ensure_ascii=False)))


@contextmanager
def result_of_applied_command() -> Iterator[None]:
    """Turns a failure to show the result into a warning, because a script would repeat a command that had failed."""
    try:
        yield
    except BrokenPipeError:
        raise  # `execute` reports no failure for it
    except Exception as error:
        if isinstance(error, OSError):
            discard_output()
        with suppress(OSError):
            line(f"warning: the command was applied, but its result cannot be shown: {one_line(error)}", err=True)


def discard_output() -> None:
    """Python flushes stdout at its exit, which must not fail again."""
    _discard(sys.stdout)


def _discard(stream: TextIO) -> None:
    os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def print_json_array(pages: Iterable[Sequence[object]]) -> None:
    """Like `print_json` for the items of all pages, but holds only one page at a time."""
    start = "["
    for page in filter(None, pages):
        click.echo(start + escape_json(json.dumps(page, indent=2, ensure_ascii=False))[1:-2], nl=False)
        start = ","
    click.echo("[]" if start == "[" else "\n]")


def console() -> Console:
    # A pipe has no width. If a user asks for a table there, it must not be cut to 80 columns.
    width = None if sys.stdout.isatty() else 200
    return EscapingConsole(file=sys.stdout, width=width, markup=False, emoji=False, highlight=False, soft_wrap=False)


def whole(value: object) -> str:
    """Returns the value on one line, however long."""
    if isinstance(value, str):
        text = value
    elif isinstance(value, Mapping) and set(value) == {"base64"}:
        text = f"base64:{value['base64']}"
    elif isinstance(value, Mapping) and value in ({"float": "Infinity"}, {"float": "-Infinity"}, {"float": "NaN"}):
        text = value["float"]
    else:
        text = json.dumps(value, ensure_ascii=False)
    return printable(" ".join(text.split()))


def short(value: object) -> str:
    """Returns the value on one line, cut at `TABLE_WIDTH`."""
    text = whole(value)
    return text if len(text) <= TABLE_WIDTH else text[: TABLE_WIDTH - 1] + "…"


def size_text(size: float) -> str:
    """Returns a size for people: 1.2 MB."""
    units = ("bytes", "kB", "MB", "GB", "TB")
    step = 0
    while size >= 1000 and step + 1 < len(units):
        size, step = size / 1000, step + 1
    return f"{size:.{min(step, 1)}f} {units[step]}"


def styled(text: str, style: str = "") -> Text:
    """Returns text for the console or a table. It is never parsed as markup."""
    return Text(text, style=style)


def cell(value: object) -> Text:
    """Returns a cell of a table. Its text is never parsed as markup, because it may come from a
    node or a disk."""
    return styled("-" if value is None else printable(value) if isinstance(value, str) else short(value))


def table(
    title: str | None, columns: Sequence[str], rows: Sequence[Sequence[object]], *, narrow: bool = False
) -> Table:
    """Returns a table. With `narrow` it has no lines between the columns, which saves some width."""
    form = box.SIMPLE_HEAD if narrow else box.HEAVY_HEAD
    made = Table(
        title=title and printable(title), title_justify="left", header_style="bold", title_style="bold", box=form
    )
    if narrow:
        made.padding = (0, 1, 0, 0)
    for column in columns:
        made.add_column(Text(printable(column)), overflow="fold")
    for row in rows:
        made.add_row(*(value if isinstance(value, Text) else cell(value) for value in row))
    return made


class Fitted:
    """A narrow table that drops the `spare` columns one by one until it fits the terminal, because wrapped numbers
    are unreadable."""

    def __init__(self, columns: Sequence[str], rows: Sequence[Sequence[object]], spare: Sequence[str]) -> None:
        self._columns, self._rows, self._spare = columns, rows, spare

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for count in range(len(self._spare) + 1):
            kept = [at for at, name in enumerate(self._columns) if name not in self._spare[:count]]
            rows = [[row[at] for at in kept] for row in self._rows]
            made = table(None, [self._columns[at] for at in kept], rows, narrow=True)
            if Measurement.get(console, options.update(width=UNLIMITED_WIDTH), made).maximum <= options.max_width:
                break
        yield made


def fields(title: str, values: Mapping[str, object]) -> Table:
    """Returns a table with one name and value in each line, and dotted names for nested values. Nothing is cut,
    because the addresses of members are shown here."""
    rows = [row for name, value in values.items() for row in _flattened(name, value)]
    return table(None, (title, ""), rows, narrow=True)


def _flattened(name: str, value: object) -> Iterator[tuple[str, str]]:
    if isinstance(value, list) and any(isinstance(item, (Mapping, list)) for item in value):
        value = dict(enumerate(value, 1))
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from _flattened(f"{name}.{key}", inner)
    elif isinstance(value, list):
        yield name, ", ".join(map(whole, value)) or "-"
    elif isinstance(value, bool):
        yield name, "yes" if value else "no"
    else:
        yield name, "-" if value is None else str(value)
