"""Parses and writes JSON text, and reports a value that does not fit its type."""

import json
from collections import Counter
from collections.abc import Callable
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from ..._util.escape import escape_json

_MAX_QUOTED_CHARACTERS: Final = 60


class InvalidValue(ValueError):
    """Raised for JSON that is malformed, or that does not fit its type."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason
        #: The place within the value, such as `.tags[2]`.
        self.path = ""

    def describe(self, name: str) -> str:
        """`name` stands for the whole value."""
        return f"{name}{self.path}: {self.reason}"


class MalformedJson(InvalidValue):
    def __init__(self, problem: str, position: int | None = None) -> None:
        super().__init__(problem if position is None else f"invalid JSON at character {position + 1}: {problem}")
        #: What is wrong, and the index of that character if the syntax is invalid.
        self.problem, self.position = problem, position


class UnknownField(InvalidValue):
    def __init__(self, reason: str, entry: str) -> None:
        super().__init__(reason)
        #: Its name in `retired=`, or `""` if the record's class is not known.
        self.entry = entry


def at(step: str | int, convert: Callable[[Any], Any], value: Any) -> Any:
    """Converts a field or an item, and adds its name or number to the path of an error."""
    try:
        return convert(value)
    except InvalidValue as error:
        add_step(error, step)
        raise


def add_step(error: InvalidValue, step: str | int) -> None:
    is_name = isinstance(step, str) and step.isidentifier()
    error.path = (f".{step}" if is_name else f"[{quoted(step)}]") + error.path


def quoted(value: Any) -> str:
    """Returns the start of a value for a message."""
    text = str(value) if isinstance(value, Decimal) else json.dumps(value, ensure_ascii=False, default=float)
    return text if len(text) <= _MAX_QUOTED_CHARACTERS else text[: _MAX_QUOTED_CHARACTERS - 1] + "…"


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    entries = dict(pairs)
    if len(entries) < len(pairs):
        [(name, _)] = Counter(name for name, _ in pairs).most_common(1)
        raise InvalidValue(f"{quoted(name)} appears twice in one object; remove one")
    return entries


_DECODER: Final = json.JSONDecoder(parse_float=Decimal, object_pairs_hook=_object)
_write: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, check_circular=False).encode


def parse_json(text: str) -> Any:
    """A number with a fraction or an exponent becomes a `Decimal`, so that it keeps its digits."""
    return _parsed(_DECODER.decode, text)


def parse_json_at(text: str, start: int) -> tuple[Any, int]:
    """Like `parse_json`, for the value that begins at `start`. It also returns the index after that value."""
    return _parsed(_DECODER.raw_decode, text, start)


def _parsed[T](parse: Callable[..., T], *arguments: Any) -> T:
    try:
        return parse(*arguments)
    except InvalidValue:
        raise
    except json.JSONDecodeError as error:
        raise MalformedJson(error.msg.removesuffix(" at"), error.pos) from None
    except ValueError, InvalidOperation:
        raise MalformedJson("a number is too large; check it") from None
    except RecursionError:
        raise MalformedJson("the JSON is nested too deeply; flatten it") from None


def json_line(value: Any) -> str:
    """Returns JSON on one line, without control characters."""
    text = _write(value)
    return text if text.isprintable() else escape_json(text)
