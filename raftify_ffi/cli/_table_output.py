"""Shows rows to people. They arrive in their JSON form, and nothing in them is taken for markup or a control sequence."""

import shutil
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Final

import click
lazy from rich import cells
lazy from rich.text import Text

from .._admin.stored_field import StoredField
from .._util.models import UNSET_KEY
from .._values.json.json_text import json_line
from . import _render

#: The first rows decide the widths of the columns, so that any number of rows can follow.
_MEASURED_ROWS: Final = 1000
_GAP: Final = "  "
#: Columns are left out instead of being cut below this width.
_MIN_COLUMN_WIDTH: Final = 12
#: A value with more JSON than this is spread over several lines.
_MAX_INLINE_CHARACTERS: Final = 60
_BAR_WIDTH: Final = 20

MISSING: Final[Any] = object()


def text_of(value: Any) -> str:
    """Returns a value on one line. A string has quotes only if it would be hard to see without them."""
    if value is MISSING:
        return ""
    is_plain = isinstance(value, str) and value.isprintable() and value == value.strip() and value not in ("", "null")
    return _render.printable(value if is_plain else json_line(value))


def row_name(table: str, key: Any) -> str:
    return f"{table}{json_line(key if isinstance(key, list) else [key])}"


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def progress_bar(share: float) -> str:
    percent = min(int(100 * share), 100)
    return f"[{'#' * (percent * _BAR_WIDTH // 100):-<{_BAR_WIDTH}}] {percent}%"


def rows_progress(action: str, done: int, total: int) -> str:
    return f"{action} {progress_bar(done / total if total else 1)}, {done:,} of {counted(total, 'row')}"


def print_listing(title: str, tables: Sequence[Mapping[str, Any]], others: Sequence[Mapping[str, Any]]) -> None:
    """Prints the types below their table, because they can be much longer than a line."""
    _render.line(title)
    if not tables:
        _render.line("it has no tables")
    for table in tables:
        click.secho(f"\n{_render.printable(table['name'])}", bold=True, nl=False)
        _render.line(f": {counted(table['rows'], 'row')}, {_size_text(table['size'])}")
        _print_labelled("key", table["key"])
        _print_labelled("value", table["value"])
        for index in table["indexes"]:
            _print_labelled("unique" if index["unique"] else "index", ", ".join(index["fields"]))

    if others:
        _print_lines(("field", "size", "type"), [[one["name"], _size_text(one["size"]), one["type"]] for one in others])


def _print_labelled(label: str, text: str) -> None:
    start = f"  {label:8}"
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else _render.UNLIMITED_WIDTH
    wrapper = textwrap.TextWrapper(max(width, 2 * len(start)), start, " " * len(start), break_on_hyphens=False)
    click.echo(wrapper.fill(_render.printable(text)))


def _size_text(size: int | None) -> str:
    if size is None:
        return "-"
    return "1 byte" if size == 1 else _render.size_text(size)


# ---- many rows -------------------------------------------------------------------------------------------------------


def print_rows(table: StoredField, rows: Iterable[Mapping[str, Any]]) -> None:
    """Prints a line for each row, with a column for each field of a record."""
    rows = iter(rows)
    first = list(islice(rows, _MEASURED_ROWS))
    if not first:
        _render.line("no rows")
        return

    names = field_names(table, first)
    has_other_values = not names or len(table.records) < len(table.value_type)
    headings = [*["at"] * bool(table.part_keys), "key", *names, *["value"] * has_other_values]

    def cells_of(row: Mapping[str, Any]) -> list[Any]:
        value = row["value"]
        is_record = bool(names) and isinstance(value, dict) and names_set.issuperset(value)
        cells = [row[name] for name in ("at", "key") if name in row]
        cells += [value.get(name, MISSING) if is_record else MISSING for name in names]
        return [*cells, MISSING if is_record else value] if has_other_values else cells

    names_set = {*names, UNSET_KEY}
    grid = _Grid(list(map(_render.printable, headings)), list(map(cells_of, first)))
    click.secho(grid.heading(), bold=True)
    for row in chain(first, rows):
        sys.stdout.write(grid.line(cells_of(row)) + "\n")
    sys.stdout.flush()

    advice = "`table get` and -o json show whole rows"
    if hidden := headings[len(grid.widths) :]:
        _render.paragraph(f"no room for {', '.join(hidden)}; {advice}", err=True)
    elif grid.has_cut:
        _render.paragraph(advice, err=True)


def field_names(table: StoredField, rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """A schema sorts the fields, but the rows have them in the order of their declaration."""
    declared = [one.tag[0] for one in table.records if one.tag is not None]
    declared += [field.name for one in table.records for field in one.fields]
    stored = (name for row in rows if isinstance(row["value"], dict) for name in row["value"] if name in declared)
    return list(dict.fromkeys(chain(stored, declared)))


class _Grid:
    """Fits columns into the terminal. In a pipe, nothing is cut."""

    def __init__(self, headings: list[str], sample: list[list[Any]]) -> None:
        self._width_of, self._resized = cells.cell_len, cells.set_cell_size
        self._headings = headings
        self._is_limited = sys.stdout.isatty()
        self.has_cut = False

        columns = list(zip(*sample))
        self._is_numeric = [all(map(_is_number, column)) for column in columns]
        self.widths = [
            max(map(self._width_of, [heading, *map(text_of, column)])) for heading, column in zip(headings, columns)
        ]
        if self._is_limited:
            self.widths = _fitted(self.widths, shutil.get_terminal_size().columns, headings.index("key"))

    def heading(self) -> str:
        return self._joined(self._headings)

    def line(self, values: list[Any]) -> str:
        return self._joined(list(map(text_of, values[: len(self.widths)])))

    def _joined(self, texts: list[str]) -> str:
        cells = []
        for text, width, is_numeric in zip(texts, self.widths, self._is_numeric):
            spare = width - self._width_of(text)
            if spare < 0 and self._is_limited:
                text, self.has_cut = self._resized(text, width - 1) + "…", True
            cells.append(" " * spare + text if is_numeric else text + " " * spare)
        return _GAP.join(cells).rstrip()


def _is_number(value: Any) -> bool:
    return type(value) in (int, float) or value is None or value is MISSING


def _fitted(wanted: list[int], available: int, key_column: int) -> list[int]:
    """Drops the last columns until the rest can be read, and then shares the remaining room equally."""
    widths = [min(width, _MIN_COLUMN_WIDTH) for width in wanted]
    widths[key_column] = min(wanted[key_column], max(available // 2, 1))  # a key is of use only if it is whole

    def room() -> int:
        return available - sum(widths) - len(_GAP) * (len(widths) - 1)

    while room() < 0 and len(widths) > key_column + 1:
        widths.pop()
    while room() > 0 and (cut := [number for number, width in enumerate(widths) if width < wanted[number]]):
        widths[min(cut, key=widths.__getitem__)] += 1
    return widths


# ---- one row ---------------------------------------------------------------------------------------------------------


def print_value(title: str, value: Any) -> None:
    """Prints a value whole, with a line for each field and nested item."""
    lines = dict(_flattened("", value))
    if "" in lines:
        _render.line(f"{title} = {json_line(value)}")
    else:
        _render.line(title)
        _print_lines(("field", "value"), [[name, _cell(one)] for name, one in lines.items()])


def print_change(title: str, before: Any, after: Any) -> None:
    """Prints a row before and after a change. Either may be `MISSING`."""
    _render.line(title)
    sides = {"before": before, "after": after}
    lines = {side: dict(_flattened("", value)) for side, value in sides.items() if value is not MISSING}

    rows = []
    for name in dict.fromkeys(chain(*lines.values())):
        values = [one.get(name, MISSING) for one in lines.values()]
        is_changed = len({json_line(one) if one is not MISSING else "" for one in values}) > 1
        style = "bold yellow" if is_changed else ""
        label = _render.styled(f"{'*' if is_changed else ' '} {name or 'value'}", style)
        rows.append([label, *(_cell(one, style) for one in values)])
    _print_lines(("  field", *lines), rows)


def _print_lines(headings: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    _render.console().print(_render.table(None, headings, rows, narrow=True))


def _cell(value: Any, style: str = "") -> Text:
    return _render.styled(text_of(value), style)


def _flattened(path: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yields the parts of a value that fit a line, with paths such as `address.lines[0]`."""
    is_short = bool(path) and len(json_line(value)) <= _MAX_INLINE_CHARACTERS
    if isinstance(value, dict) and value and not is_short:
        for name, inner in value.items():
            step = f".{name}" if name.isidentifier() else f"[{json_line(name)}]"
            yield from _flattened(_render.printable(path + step).removeprefix("."), inner)
    elif isinstance(value, list) and not is_short and any(isinstance(one, (list, dict)) for one in value):
        for number, inner in enumerate(value):
            yield from _flattened(f"{path}[{number}]", inner)
    else:
        yield path, value
