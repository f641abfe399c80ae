"""Encodes the values of indexed fields as bytes that sort like them.

No encoding is the start of another, so several can be joined. They are never stored or decoded, so a release may change
them.
"""

import math
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from msgspec import UNSET, msgpack

from ..._tables.keys import encode_float, encode_item, encode_text
from ..._values.codec.zones import decode_with_zones
from ..._values.types.stored_types import NONE, VALUES, Member, type_text

#: The first byte of each value.
ENCODED_NONE: Final = b"\1"
_NEGATIVE_INFINITY: Final = b"\2"
_NEGATIVE: Final = b"\3"
_ZERO: Final = b"\4"
_ORDINARY: Final = b"\5"
_INFINITY: Final = b"\6"
_TEXT_CHOICE: Final = b"\7"
AWARE: Final = b"\x08"
NAIVE: Final = b"\x09"
ENCODED_NAN: Final = b"\x0a"

_INVERT: Final = bytes(range(255, -1, -1))
#: An integer with at least this many bytes has its length in a field of its own.
_LONG_INT_BYTES: Final = 127
_INT_HEADERS: Final = [bytes((0x80 + length,)) for length in range(_LONG_INT_BYTES + 1)]

_FIRST_INSTANT: Final = datetime.min.replace(tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
#: Makes room for the instants before the year 1 in UTC.
_INSTANT_BIAS: Final = 1 << 62

_NUMBERS: Final = {"int": int, "float": float, "Decimal": Decimal}


class ValueCodec(NamedTuple):
    #: Takes a value other than None that has been decoded from a row without its type.
    encode_stored: Callable[[Any], bytes]
    #: Takes None, `UNSET` or a value of the application. Raises `TypeError` for one of another type.
    encode: Callable[[Any], bytes]
    #: The codecs of a tuple's items.
    items: Sequence[ValueCodec] = ()
    #: Returns what the values with a prefix start with. Only `str` and `bytes` have it.
    encode_prefix: Callable[[Any], bytes] | None = None


def scalars_of(codec: ValueCodec, value: Any, encode: Callable[[ValueCodec, Any], bytes]) -> list[bytes]:
    """Returns `encode(codec, value)`, split before each item of a tuple."""
    encoded = encode(codec, value)
    if not codec.items or encoded == ENCODED_NONE:
        return [encoded]

    scalars = [_ORDINARY]
    for item_codec, item in zip(codec.items, value):
        scalars += scalars_of(item_codec, item, encode)
    return scalars


def value_codec(members: list[Member]) -> ValueCodec:
    """Raises `TypeError` if a field of this type cannot be indexed."""
    kinds = sorted({member.kind for member in members} - {NONE})
    if len(kinds) == 1 and kinds[0] in _SCALAR_CODECS:
        return _SCALAR_CODECS[kinds[0]]
    if kinds and _NUMBERS.keys() >= set(kinds):
        return _codec(" | ".join(kinds), _encode_number, (int, *(_NUMBERS[kind] for kind in kinds)))

    shapes = [member.items for member in members if member.kind == "tuple"]
    if kinds == ["tuple"] and all(shape == shapes[0] for shape in shapes):
        return _tuple_codec([value_codec(item) for item in shapes[0]])
    raise TypeError(f"{type_text(members)} cannot be indexed")


def _codec(
    name: str,
    encode_value: Callable[[Any], bytes],
    classes: tuple[type, ...],
    to_stored: Callable[[Any], Any] = lambda value: value,
) -> ValueCodec:
    def encode(value: Any) -> bytes:
        if value is None or value is UNSET:
            return ENCODED_NONE
        if not isinstance(value, classes):
            raise TypeError(f"expected {name}, got {type(value).__name__}")
        return encode_value(to_stored(value))

    return ValueCodec(encode_value, encode)


def _tuple_codec(items: list[ValueCodec]) -> ValueCodec:
    def encode_stored(values: Any) -> bytes:
        pairs = zip(items, values, strict=True)
        return _ORDINARY + b"".join([ENCODED_NONE if one is None else codec.encode_stored(one) for codec, one in pairs])

    def encode(values: Any) -> bytes:
        if values is None or values is UNSET:
            return ENCODED_NONE
        if not isinstance(values, tuple) or len(values) != len(items):
            raise TypeError(f"expected a tuple of {len(items)} items")
        return _ORDINARY + b"".join([codec.encode(one) for codec, one in zip(items, values)])

    return ValueCodec(encode_stored, encode, items)


def _with_prefix(codec: ValueCodec) -> ValueCodec:
    end = encode_item(b"")
    return codec._replace(encode_prefix=lambda prefix: codec.encode(prefix).removesuffix(end))


# ---- numbers ---------------------------------------------------------------------------------------------------------


def _integer(number: int) -> bytes:
    """Unlike a table's key, it may have any size."""
    length = (number.bit_length() + 7) // 8
    header = _INT_HEADERS[length] if length < _LONG_INT_BYTES else _INT_HEADERS[-1] + length.to_bytes(8, "big")
    data = header + abs(number).to_bytes(length, "big")
    return data if number >= 0 else data.translate(_INVERT)


def _encode_int(number: int | str) -> bytes:
    if isinstance(number, str):  # it is beyond 64 bits, and `int` limits the number of digits
        number = int(Decimal(number))
    return _ORDINARY + _integer(number)


def _encode_float(number: float) -> bytes:
    return ENCODED_NAN if math.isnan(number) else _ORDINARY + encode_float(number)


def _encode_number(value: float | Decimal | str) -> bytes:
    """This is exact, whatever the precision of the decimal context."""
    number = Decimal.from_float(value) if isinstance(value, float) else Decimal(value)
    if number.is_nan():
        return ENCODED_NAN
    if number.is_infinite():
        return _NEGATIVE_INFINITY if number.is_signed() else _INFINITY
    if number.is_zero():
        return _ZERO

    digits = bytes([digit + 2 for digit in number.as_tuple().digits]).rstrip(b"\2")
    magnitude = _integer(number.adjusted()) + digits + b"\1"
    return _NEGATIVE + magnitude.translate(_INVERT) if number.is_signed() else _ORDINARY + magnitude


# ---- other types -----------------------------------------------------------------------------------------------------


def _encode_str(text: str) -> bytes:
    return _ORDINARY + encode_item(encode_text(text))


def _encode_bytes(data: bytes) -> bytes:
    return _ORDINARY + encode_item(data)


def _encode_uuid(text: str) -> bytes:
    return _ORDINARY + bytes.fromhex(text.replace("-", ""))


def _encode_date(text: str) -> bytes:
    return _ORDINARY + text.encode()


def _stored_date(value: date) -> str:
    if isinstance(value, datetime):
        raise TypeError("expected date, got datetime; pass its date()")
    return value.isoformat()


def _encode_datetime(stored: Any) -> bytes:
    if isinstance(stored, str):
        stored = msgspec.convert(stored, datetime)
    elif isinstance(stored, msgpack.Ext):
        stored = decode_with_zones(msgpack.encode(stored))

    kind, first = (NAIVE, datetime.min) if stored.utcoffset() is None else (AWARE, _FIRST_INSTANT)
    since_first = datetime.__sub__(stored, first)  # a subclass may have its own arithmetic
    return kind + (since_first // _MICROSECOND + _INSTANT_BIAS).to_bytes(8, "big")


def _encode_choice(value: str | int) -> bytes:
    if isinstance(value, str):
        return _TEXT_CHOICE + encode_item(encode_text(value))
    return _ORDINARY + _integer(value)


def _stored_choice(choice: Any) -> Any:
    value = choice.value if isinstance(choice, Enum) else choice
    if not isinstance(value, (str, int)):
        raise TypeError(f"expected an enum with str or int values, got {type(choice).__name__}")
    return value


_SCALAR_CODECS: Final = {
    "str": _with_prefix(_codec("str", _encode_str, (str,))),
    "bytes": _with_prefix(_codec("bytes", _encode_bytes, (bytes,))),
    "int": _codec("int", _encode_int, (int,)),
    "bool": _codec("bool", _encode_int, (bool,)),
    "float": _codec("float", _encode_float, (int, float)),
    "UUID": _codec("UUID", _encode_uuid, (UUID,), str),
    "date": _codec("date", _encode_date, (date,), _stored_date),
    "datetime": _codec("datetime", _encode_datetime, (datetime,)),
    VALUES: _codec("an enum member or a Literal value", _encode_choice, (Enum, str, int), _stored_choice),
}
