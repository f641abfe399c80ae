"""The value that a command stores: from its last argument, a file or stdin."""

import contextlib
import functools
import json
import sys
from collections.abc import Callable
from typing import Any, Final

import click

from . import _arguments, _options, _render
from ._exit import InvalidUsage

#: Stops an endless input. The cluster's own limit, `max_proposal_size`, is usually lower.
_MAX_INPUT_MIB: Final = 256

file_option = click.option(
    "--file",
    metavar="FILE",
    callback=_arguments.path_or_stream,
    help="Read the last argument from this file (- for stdin).",
)


def value_parameters(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds [VALUE], --file and --json to a command, which receives only `value`. It must be the last argument."""

    @functools.wraps(function)
    def with_value(*, value: str | None, file: str | None, is_json: bool, **others: Any) -> Any:
        return function(value=_value(value, file, is_json), **others)

    return _options.combined(
        click.option("--json", "is_json", is_flag=True, help="Parse VALUE as JSON instead of treating it as a string."),
        file_option,
        click.argument("value", required=False, type=click.UNPROCESSED),
    )(with_value)


def _value(text: str | None, file: str | None, is_json: bool) -> Any:
    """Returns the value. Without --json, input is a string if it is UTF-8, and otherwise bytes."""
    if text is not None and file is not None:
        raise click.UsageError("pass either VALUE or --file, not both")
    if text is not None:
        return _parse_json(text, _render.short(text)) if is_json else text
    if file is not None:
        data = read(file)
    elif sys.stdin is None or sys.stdin.isatty() or not (data := read("-")):
        # A script's stdin is often empty, and a forgotten VALUE must not overwrite anything.
        raise click.MissingParameter("Pass it as an argument, with --file, or on stdin", param_type="argument 'VALUE'")
    if is_json:
        return _parse_json(data, _name(file))
    with contextlib.suppress(UnicodeDecodeError):
        return data.decode()
    return data


def _parse_json(source: str | bytes, name: str) -> Any:
    try:
        return json.loads(source)
    except (ValueError, RecursionError) as error:
        raise InvalidUsage(f"{name}: invalid JSON ({error}); omit --json to pass a string") from None


def read(path: str) -> bytes:
    """Returns the contents of a file, or of stdin for `-`."""
    data = _arguments.read_bytes(path, (_MAX_INPUT_MIB << 20) + 1)
    if len(data) > _MAX_INPUT_MIB << 20:
        raise InvalidUsage(f"{_name(path)}: the input is larger than {_MAX_INPUT_MIB} MiB; split it up")
    return data


def _name(path: str | None) -> str:
    return "stdin" if path is None or path == "-" else path
