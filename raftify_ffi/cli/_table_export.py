"""`raftify_cli table export`: writes a state as JSON Lines, or one table as CSV."""

import codecs
import csv
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from itertools import chain, islice
from pathlib import Path
from typing import IO, Any, Final

from .._admin.stored_field import StoredField
from .._admin.stored_state import StoredState
from .._util.escape import escape
from .._values.json.json_form import show_untyped
from .._values.json.json_text import json_line
from . import _progress, _render, _table_sources
from ._exit import CliError, InvalidUsage
from ._table_cells import cell_writer, guarded
from ._table_columns import VALUE_COLUMN, key_columns, key_types
from ._table_output import counted, field_names, rows_progress
from ._temporary import temporary_directory

#: Ends the output of a failed export. It is neither JSON nor CSV, so that `import` and `jq` reject such a file.
_INCOMPLETE: Final = b'\n"raftify_cli: this export is incomplete\n'


def export(source: str, names: Sequence[str], file: str, timeout: float, *, snapshot_only: bool, as_csv: bool) -> None:
    if as_csv and len(names) != 1:
        raise InvalidUsage("a CSV file has the rows of one table; name exactly one")
    if file != "-":
        _check_new(file)

    # The directory is not used, but it makes SIGTERM and SIGHUP clean up as Ctrl-C does.
    with (
        temporary_directory(),
        _marking_failure(sys.stdout.buffer) if file == "-" else nullcontext(),
        _table_sources.consistent(source, timeout, snapshot_only, names) as stored,
    ):
        state, find = stored.state, stored.table if as_csv else stored.field
        fields = [find(name).with_secrets() for name in dict.fromkeys(names or stored.fields)]
        tables, others = [one for one in fields if one.is_table], [one for one in fields if not one.is_table]
        with _stdout() if file == "-" else _new_file(file) as output:
            output.writelines(_line({"field": field.name, "value": state.value(field)}) for field in others)
            rows = _write_rows(state, tables, output, _csv_writer if as_csv else _json_writer)
            alarms = sum(1 for _ in state.alarms()) if names else _write_alarms(state, output)

    if left_out := _left_out(state, alarms if names else 0):
        _render.paragraph(f"note: this export lacks {left_out}; a backup has everything", err=True)
    if file != "-":
        parts = [f"{counted(rows, 'row')} of {counted(len(tables), 'table')}"]
        parts += [counted(len(others), "other field")] if others else []
        parts += [counted(alarms, "alarm")] if alarms and not names else []
        _render.paragraph(f"{file}: {' and '.join(parts)}")


def _left_out(state: StoredState, alarms: int) -> str:
    parts = [f"{counted(alarms, 'pending alarm')}, because it names its tables"] if alarms else []
    parts += ["the kit's data, such as the jobs in its queues"] if state.has_kit else []
    parts += [f"the library's parts of the class: {', '.join(state.library_parts)}"] if state.library_parts else []
    return ", and ".join(parts)


type _WriteRow = Callable[[dict[str, Any]], object]
#: Takes the output, a table and its first rows, and returns the function that writes each row.
type _NewWriter = Callable[[IO[bytes], StoredField, list[dict[str, Any]]], _WriteRow]


def _write_rows(state: StoredState, tables: Sequence[StoredField], output: IO[bytes], new_writer: _NewWriter) -> int:
    with _progress.polled(lambda: "counting the rows"):
        total = sum(state.size_of(table).rows for table in tables) if _progress.is_shown() else 0

    done = 0
    with nullcontext() if output.isatty() else _progress.polled(lambda: rows_progress("exporting", done, total)):
        for table in tables:
            rows = map(table.row_as_json, state.rows(table))
            first = list(islice(rows, 1))
            write = new_writer(output, table, first)
            for row in chain(first, rows):
                write(row)
                done += 1
    return done


def _write_alarms(state: StoredState, output: IO[bytes]) -> int:
    count = 0
    for name, seconds in state.alarms():
        output.write(_line({"alarm": name, "seconds": show_untyped(seconds)}))
        count += 1
    return count


def _json_writer(output: IO[bytes], table: StoredField, first: list[dict[str, Any]]) -> _WriteRow:
    return lambda row: output.write(_line({"table": table.name, **row}))


def _csv_writer(output: IO[bytes], table: StoredField, first: list[dict[str, Any]]) -> _WriteRow:
    """A table with one kind of record gets a column for each field."""
    is_record = len(table.value_type) == 1 and bool(table.records) and bool(table.records[0].fields)
    types = {field.name: field.type for field in table.records[0].fields} if is_record else {}
    names = [name for name in field_names(table, first) if name in types]

    header = [*["at"] * bool(table.part_keys), *key_columns(table), *(names or [VALUE_COLUMN])]
    columns = [
        *[[]] * bool(table.part_keys),
        *key_types(table),
        *([types[name] for name in names] or [table.value_type]),
    ]
    cell_writers = list(map(cell_writer, columns))
    write_cells = csv.writer(codecs.getwriter("utf-8")(output), quoting=csv.QUOTE_STRINGS).writerow
    is_terminal = output.isatty()

    def write(row: dict[str, Any]) -> None:
        values = [row["at"]] if table.part_keys else []
        values += row["key"] if table.key.is_tuple else [row["key"]]
        values += map(row["value"].get, names) if names else [row["value"]]
        write_line([cell(value) for cell, value in zip(cell_writers, values)])

    def write_line(cells: list[Any]) -> None:
        write_cells([escape(one) if isinstance(one, str) else one for one in cells] if is_terminal else cells)

    write_line(list(map(guarded, header)))
    return write


def _line(value: object) -> bytes:
    return json_line(value).encode() + b"\n"


@contextmanager
def _stdout() -> Iterator[IO[bytes]]:
    output = sys.stdout.buffer
    try:
        yield output
        output.flush()
    except BrokenPipeError:
        raise
    except OSError as error:
        raise CliError(f"{error.strerror}; the export is incomplete, so discard it and retry") from error


@contextmanager
def _marking_failure(output: IO[bytes]) -> Iterator[None]:
    """It also covers a failure before the first row, which would otherwise look like the export of empty tables."""
    try:
        yield
    except BrokenPipeError:
        raise
    except BaseException:
        if not output.isatty():
            _mark_incomplete(output)
        raise


def _mark_incomplete(output: IO[bytes]) -> None:
    """It does not wait for a reader that has stalled."""
    was_blocking = os.get_blocking(output.fileno())
    os.set_blocking(output.fileno(), False)
    try:
        with suppress(OSError):
            output.write(_INCOMPLETE)
            output.flush()
            return
    finally:
        os.set_blocking(output.fileno(), was_blocking)
    _render.discard_output()


def _check_new(file: str) -> None:
    path = Path(file)
    if os.path.lexists(path):
        raise InvalidUsage(f"{file} exists already; name a new file")
    if not path.parent.is_dir():
        raise InvalidUsage(f"{path.parent}: no such directory; create it, or name another file")


@contextmanager
def _new_file(file: str) -> Iterator[IO[bytes]]:
    """The file gets its name only once it is complete."""
    path, unfinished = Path(file), None
    try:
        descriptor, unfinished = tempfile.mkstemp(".part", f"{path.name}.", path.parent)
        with open(descriptor, "wb") as output:
            yield output
            output.flush()
            os.fsync(descriptor)
        _check_new(file)
        os.rename(unfinished, path)
    except OSError as error:
        raise CliError(f"{file} was not written: {error.strerror}; name a file elsewhere, or make room") from error
    finally:
        if unfinished is not None:
            Path(unfinished).unlink(missing_ok=True)
