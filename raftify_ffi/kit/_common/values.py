"""Validates and encodes user values, which must be JSON-serializable or bytes. They are stored as MessagePack."""

import dataclasses
import inspect
import math
from collections.abc import Awaitable
from datetime import date, time
from decimal import Decimal
from typing import Annotated, Any, Final
from uuid import UUID

import msgspec
from msgspec import Meta, msgpack

from ..._errors import InvalidArgument
from ..._ffi.durations import DURATION_FORMS, to_seconds
from ..._model.sizes import SIZE_FORMS, to_bytes
from ..._util.canonical import encode, ordered
from ..._util.large_values import safe_encode
from ..._util.models import is_model
from ..._values.codec.validation import contents
from ..._values.codec.zones import EXACT_TIMES, extension_as_text

#: The longest TTL, lease or delay.
MAX_DURATION_S: Final = 1e9
Seconds = Annotated[float, Meta(gt=0, le=MAX_DURATION_S)]

BINARY_TYPES: Final = (bytes, bytearray)

_encode: Final = safe_encode(msgpack.Encoder())
_decode: Final = msgpack.Decoder(ext_hook=extension_as_text).decode
_PLAIN_TYPES: Final = frozenset((str, int, bytes, bool, type(None)))
_ALLOWED_TYPES: Final = _PLAIN_TYPES | {float, list, tuple, dict}
#: The first bytes of MessagePack's integers and floats, and their greatest length.
_NUMBER_MARKERS: Final = frozenset((*range(0x80), *range(0xCA, 0xD4), *range(0xE0, 0x100)))
_MAX_NUMBER_BYTES: Final = 9


def written(where: str, value: object) -> bytes:
    """Encodes a value. Raises `InvalidArgument` if it would not survive a round trip."""
    try:
        data = _encode(value)
        if type(value) not in _PLAIN_TYPES:
            _check(value)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
        hint = f"; pass {type(value).__name__} as the type of the handle" if is_model(type(value)) else ""
        raise InvalidArgument(f"{where}: value must be JSON-serializable or bytes: {error}{hint}") from None
    return data


def written_with_zones(where: str, value: object) -> bytes:
    """Like `written`, for a value that may also contain times. They are stored as text, unless that would change them."""
    written(where, ordered(value, times=str))
    replace: Any = EXACT_TIMES.replace
    return encode(ordered(value, times=lambda one: replace(one) or msgspec.to_builtins(one)))


def _check(value: object) -> None:
    for kind, ones in contents(value):
        if kind not in _ALLOWED_TYPES:
            raise TypeError(f"{kind.__name__} is not supported{_instead(kind)}")
        if kind is float and not all(map(math.isfinite, ones)):
            raise ValueError("nan and inf are not supported")
        if kind is dict and not all(type(key) is str for one in ones for key in one):
            raise TypeError("dict keys must be strings")


def _instead(kind: type[Any]) -> str:
    """Returns a hint about what to store instead of a value of this type, if there is one."""
    if issubclass(kind, (date, time)):
        return "; convert it with isoformat()"
    if issubclass(kind, (Decimal, UUID)):
        return "; convert it with str(…)"
    if issubclass(kind, (set, frozenset)):
        return "; convert it to a list"
    return "; convert it with dataclasses.asdict(…)" if dataclasses.is_dataclass(kind) else ""


def value_of(data: bytes) -> Any:
    """Decodes a value encoded by `written`. Data that another client stored in a different format is returned as is,
    because it must not block a queue or hide the other keys of a dict."""
    try:
        return _decode(data)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return data


def number_in(data: bytes) -> int | float | None:
    """Returns the number that a stored value holds, or None. It decodes no other value, which may be of any size."""
    if not 0 < len(data) <= _MAX_NUMBER_BYTES or data[0] not in _NUMBER_MARKERS:
        return None
    try:
        return _decode(data)  # type: ignore[no-any-return]
    except msgspec.DecodeError:
        return None


def size_of(where: str, size: object) -> int:
    """Returns a size in bytes, and raises `InvalidArgument` unless it is positive."""
    number = to_bytes(size) if isinstance(size, str) else size
    if isinstance(number, bool) or not isinstance(number, int) or not 0 < number < 1 << 63:
        raise InvalidArgument(f"{where}: expected a positive number of bytes or {SIZE_FORMS}, not {size!r}")
    return number


def text_of(where: str, text: object) -> str:
    """Returns `text` if it is a string, and raises `InvalidArgument` otherwise."""
    if not isinstance(text, str):
        raise InvalidArgument(f"{where}: expected a string, not {text!r}")
    return text


def count_of(where: str, what: str, number: object, most: int) -> int:
    """Returns `number` if it is an integer from 1 to `most`, and raises `InvalidArgument` otherwise."""
    if isinstance(number, bool) or not isinstance(number, int) or not 1 <= number <= most:
        raise InvalidArgument(f"{where}: the {what} must be an integer from 1 to {most:,}, not {number!r}")
    return number


async def result_of[T](value: Awaitable[T]) -> T:
    """Returns the result of a user's function, awaiting it if needed. Synchronous functions are accepted too: by this
    point the work is done, and raising an error would cause it to be repeated."""
    if inspect.isawaitable(value):
        return await value
    return value


def time_of(where: str, span: object, *, may_be_0: bool = False) -> float:
    """Converts a duration to seconds, and checks that it is in the range that the state machine accepts."""
    length = seconds_of(where, span)
    if not (0 < length <= MAX_DURATION_S or (may_be_0 and length == 0)):
        least = "at least 0" if may_be_0 else "greater than 0"
        raise InvalidArgument(
            f"{where}={span!r}: the duration must be {least} and at most {MAX_DURATION_S:,.0f} seconds"
        )
    return length


def seconds_of(where: str, span: object) -> float:
    """Converts a duration to seconds. Raises `InvalidArgument` if it is not a duration, or is infinite."""
    length = to_seconds(span)
    if math.isnan(length):
        raise InvalidArgument(f"{where}: {span!r} is not a valid duration; use {DURATION_FORMS}")
    if math.isinf(length):
        raise InvalidArgument(f"{where}: the duration must be at least 0 and at most {MAX_DURATION_S:,.0f} seconds")
    return length
