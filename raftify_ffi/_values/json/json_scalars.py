"""The JSON forms of scalars. `json_form.py` describes the whole form."""

import base64
import math
import re
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

from .json_text import InvalidValue, quoted
from .json_times import EXTENSION_CODES, stored_time, timestamp_text, zoned_text
from .untyped import Extension

BASE64: Final = "$base64"
_NON_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
#: MessagePack has no larger ints, so those are stored as their digits.
_SMALL_INTS: Final = range(-(1 << 63), 1 << 64)
_MAX_EXACT_FLOAT: Final = 1 << 53
_LARGE_INT: Final = re.compile(r"-?[1-9][0-9]{18,}")
SURROGATE: Final = re.compile("[\ud800-\udfff]")


class MemberForm:
    """Converts the values of one member of a union.

    A *stored* value is what `decode_untyped` returns, or what MessagePack's encoder takes.
    """

    #: The key of the object around a value that JSON would otherwise give to another member.
    wrapper = ""

    def holds(self, stored: Any) -> bool:
        """Whether a stored value belongs to this member. The caller skips values that need no conversion."""
        return False

    def show(self, stored: Any) -> Any:
        return stored

    def reads(self, value: Any) -> bool:
        """Whether a JSON value has a shape that this member takes."""
        raise NotImplementedError

    def store(self, value: Any) -> Any:
        """Raises `InvalidValue`."""
        return value


class Choices(MemberForm):
    """None, the bools, or the values of an enum or a `Literal`."""

    def __init__(self, values: list[Any]) -> None:
        self._values = {(type(value), value) for value in values}

    def reads(self, value: Any) -> bool:
        return not isinstance(value, (list, dict)) and (type(value), value) in self._values

    def holds(self, stored: Any) -> bool:
        return self.reads(stored)


class Int(MemberForm):
    def __init__(self, *, is_beside_str: bool) -> None:
        self._is_beside_str = is_beside_str

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, str) and _LARGE_INT.fullmatch(stored) is not None

    def show(self, stored: str) -> int:
        return int(stored)

    def reads(self, value: Any) -> bool:
        return type(value) is int

    def store(self, value: int) -> int | str:
        if value in _SMALL_INTS:
            return value
        if self._is_beside_str:
            raise InvalidValue("an int beyond 64 bits cannot be stored where a string can; write it as a string")
        return str(value)


class WholeNumber(MemberForm):
    """Takes `3.0` for an int, as data frames write it. A larger float may have been rounded."""

    def reads(self, value: Any) -> bool:
        return type(value) is Decimal and value.copy_abs() < _MAX_EXACT_FLOAT and value == int(value)

    def store(self, value: Decimal) -> int:
        return int(value)


class Float(MemberForm):
    wrapper = "$float"

    def holds(self, stored: Any) -> bool:
        return isinstance(stored, float)

    def show(self, stored: float) -> float | str:
        if math.isfinite(stored):
            return stored
        return "NaN" if math.isnan(stored) else "Infinity" if stored > 0 else "-Infinity"

    def reads(self, value: Any) -> bool:
        return type(value) in (float, Decimal, int) or (isinstance(value, str) and value in _NON_FINITE)

    def store(self, value: float | Decimal | str) -> float:
        if isinstance(value, str):
            return _NON_FINITE[value]
        if isinstance(value, float):
            return value

        number = float(Decimal(value))
        if math.isinf(number):
            raise InvalidValue(f'{quoted(value)} is too large for a float; write a smaller number, or "Infinity"')
        return number


class Str(MemberForm):
    def reads(self, value: Any) -> bool:
        return isinstance(value, str)

    def store(self, value: str) -> str:
        if not value.isascii() and SURROGATE.search(value):
            raise InvalidValue("only a table's key can have a lone surrogate or invalid UTF-8; remove that character")
        return value


class Bytes(MemberForm):
    def holds(self, stored: Any) -> bool:
        return isinstance(stored, bytes)

    def show(self, stored: bytes) -> Any:
        with suppress(UnicodeDecodeError):
            if (text := stored.decode()).isprintable():
                return text
        return as_base64(stored)

    def reads(self, value: Any) -> bool:
        return isinstance(value, str) or is_base64(value)

    def store(self, value: Any) -> bytes:
        if isinstance(value, dict):
            return from_base64(value)
        if SURROGATE.search(value):
            raise InvalidValue(f'the text is not valid UTF-8; write {{"{BASE64}": "…"}}')
        return bytes(value.encode())


def as_base64(data: bytes) -> dict[str, str]:
    return {BASE64: base64.b64encode(data).decode()}


def is_base64(value: Any) -> bool:
    return isinstance(value, dict) and value.keys() == {BASE64}


def from_base64(value: dict[str, Any]) -> bytes:
    try:
        return base64.b64decode(value[BASE64], validate=True)
    except TypeError, ValueError:
        raise InvalidValue(f"expected base64 with padding, got {quoted(value[BASE64])}") from None


class Time(MemberForm):
    """A `datetime` or a `time`."""

    def __init__(self, cls: Any) -> None:
        self._cls = cls

    def holds(self, stored: Any) -> bool:
        if isinstance(stored, Extension):
            return stored.code == EXTENSION_CODES[self._cls]
        return isinstance(stored, self._cls)

    def show(self, stored: Any) -> str:
        return zoned_text(stored) if isinstance(stored, Extension) else timestamp_text(stored)

    def reads(self, value: Any) -> bool:
        return isinstance(value, str)

    def store(self, value: str) -> Any:
        return stored_time(self._cls, value)


class Formatted(MemberForm):
    """A type that is stored as a string, which JSON has as it is."""

    def __init__(self, cls: Any, example: str) -> None:
        self._cls, self._example = cls, example

    def reads(self, value: Any) -> bool:
        return isinstance(value, str)

    def store(self, value: Any) -> Any:
        try:
            return msgspec.to_builtins(msgspec.convert(value, self._cls))
        except ValueError, msgspec.ValidationError:
            raise InvalidValue(
                f"expected a {self._cls.__name__} such as {self._example}, got {quoted(value)}"
            ) from None


class DecimalNumber(MemberForm):
    """Lets a `Decimal` be written without quotes."""

    def reads(self, value: Any) -> bool:
        return type(value) in (Decimal, int)

    def store(self, value: Decimal | int) -> str:
        return str(value)


#: The members that take every JSON string, by kind. A union has at most one.
TEXT_FORMS: Final[dict[str, MemberForm]] = {
    "str": Str(),
    "bytes": Bytes(),
    "datetime": Time(datetime),
    "time": Time(time),
    "date": Formatted(date, "2027-01-31"),
    "timedelta": Formatted(timedelta, "PT90S or P1DT12H"),
    "Decimal": Formatted(Decimal, "12.50"),
    "UUID": Formatted(UUID, "123e4567-e89b-12d3-a456-426614174000"),
}
