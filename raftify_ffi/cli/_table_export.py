"""`raftify_cli table export`: writes a state as JSON Lines."""

import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import IO, Final

from .._admin.stored_field import StoredField
from .._admin.stored_state import StoredState
from .._values.json.json_text import json_line
from . import _progress, _render, _table_sources
from ._exit import CliError, InvalidUsage
from ._table_output import counted, progress_bar
from ._temporary import temporary_directory

#: Ends the output of a failed export. It is not JSON, so that `import` and `jq` reject such a file.
_INCOMPLETE: Final = b"\nraftify_cli: this export is incomplete\n"


def export(source: str, names: Sequence[str], file: str, timeout: float, snapshot_only: bool) -> None:
    if file != "-":
        _check_new(file)

    # The directory is not used, but it makes SIGTERM and SIGHUP clean up as Ctrl-C does.
    with (
        temporary_directory(),
        _marking_failure(sys.stdout.buffer) if file == "-" else nullcontext(),
        _table_sources.consistent(source, timeout, snapshot_only, names) as stored,
    ):
        fields = [stored.field(name) for name in dict.fromkeys(names or stored.fields)]
        with _stdout() if file == "-" else _new_file(file) as output:
            rows = _write(stored.state, fields, output)

    if file != "-":
        tables = sum(field.is_table for field in fields)
        others = f" and {counted(len(fields) - tables, 'other field')}" if tables < len(fields) else ""
        _render.paragraph(f"{file}: {counted(rows, 'row')} of {counted(tables, 'table')}{others}")


def _write(state: StoredState, fields: Sequence[StoredField], output: IO[bytes]) -> int:
    """Returns the number of rows."""
    fields = [field.with_secrets() for field in fields]
    tables = [field for field in fields if field.is_table]
    with _progress.polled(lambda: "counting the rows"):
        total = sum(state.size_of(table).rows for table in tables) if _progress.is_shown() else 0

    for field in fields:
        if not field.is_table:
            output.write(_line({"field": field.name, "value": state.value(field)}))

    done = 0
    with nullcontext() if output.isatty() else _progress.polled(lambda: progress_bar("exporting", done, total)):
        for table in tables:
            for row in state.rows(table):
                output.write(_line({"table": table.name, **table.row_as_json(row)}))
                done += 1
    return done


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
