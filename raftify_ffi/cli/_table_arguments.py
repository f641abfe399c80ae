"""The arguments of `raftify_cli table`: where the data is, and keys and values as they are typed in a shell."""

import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from .._values.json.json_text import InvalidValue, MalformedJson, json_line, parse_json
from . import _arguments, _endpoints, _options
from ._exit import InvalidUsage

_FIELD_NAME: Final = re.compile(r"\w+(\.\w+)*")
_NEGATIVE_VALUE: Final = re.compile(r"-(\d|Infinity|P)")
#: Hides the minus sign of an argument from click. No real command line can contain it.
_NOT_AN_OPTION: Final = "\0"


class _Source(_endpoints.Address):
    """The argument SOURCE: an address, a backup or a node's directory."""

    def takes(self, word: str) -> bool:
        """A table can have the name of a directory, as in a project that has the package `users`."""
        if not _FIELD_NAME.fullmatch(word):
            return True
        path = Path(word)
        return path.is_file() or (path / "log").is_dir() or any(path.glob("node-*/log"))


source = _options.combined(
    _endpoints.option, lambda command: click.argument("source", cls=_Source, metavar="[SOURCE]")(command)
)
#: For the commands that write. They recognize a path only to reject it.
cluster = _options.combined(
    _endpoints.option, lambda command: click.argument("source", cls=_Source, metavar="[ADDR]")(command)
)


def path_of(source: str) -> str | None:
    """Returns the backup or directory that SOURCE names, or None for a cluster."""
    if not _endpoints.is_argument() or _endpoints.looks_like_address(source):
        return None
    context = click.get_current_context()
    parameter = next(one for one in context.command.params if isinstance(one, _Source))
    return str(_arguments.path_or_stream(context, parameter, source))


class TableCommand(click.Command):
    """Takes a negative number for a key or a value, and not for an option."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with_value = {name for one in self.params if not getattr(one, "is_flag", True) for name in one.opts}
        words = [
            _NOT_AN_OPTION + word if _NEGATIVE_VALUE.match(word) and previous not in with_value else word
            for previous, word in zip(["", *args], args)
        ]
        rest = super().parse_args(ctx, words)

        for name in ("table", "key", "value"):
            if isinstance(ctx.params.get(name), str):
                ctx.params[name] = ctx.params[name].removeprefix(_NOT_AN_OPTION)
        return rest


def typed[T](name: str, word: str, convert: Callable[[Any], T]) -> T:
    """Converts a word as JSON, and if that does not fit the type, as a string. `name` stands for it in errors."""
    try:
        return converted(word, convert)
    except InvalidValue as error:
        raise InvalidUsage(error.describe(name)) from None


def converted[T](word: str, convert: Callable[[Any], T]) -> T:
    """Like `typed`, but raises `InvalidValue`."""
    try:
        return convert(parse_json(word))
    except InvalidValue as error:
        as_json = error

    # A mistake in an object or an array must not turn it into a string.
    is_container = word.lstrip().startswith(("{", "["))
    if is_container and _takes_containers(convert):
        raise as_json

    try:
        return convert(word)
    except InvalidValue:
        if is_container or not isinstance(as_json, MalformedJson):
            raise as_json from None
        raise


def _takes_containers(convert: Callable[[Any], object]) -> bool:
    for empty in (list[Any](), dict[str, Any]()):
        try:
            convert(empty)
        except InvalidValue as error:
            if not error.path:  # otherwise it only lacks a field
                continue
        return True
    return False


def as_word(value: Any) -> str:
    """Returns a key as it is typed in a shell."""
    is_plain = isinstance(value, str) and re.fullmatch(r"[\w@][\w@.:/+-]*", value)
    return value if is_plain else shlex.quote(json_line(value))
