"""Encodings of keys as bytes that sort like the keys themselves."""

import struct
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from enum import Enum, Flag
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import inspect as seen

from .._context.moment import running_format
from .._formats import STRICT_CONVERSION_FORMAT
from .._values.codec.compare import changed_meaning
from .._values.types.added_values import marked_values
from .._values.types.type_info import bare, constraints
from .._values.types.type_text import type_of

_FLOAT: Final = struct.Struct(">d")
_INVERT: Final = bytes(range(255, -1, -1))
#: Ends an item of a tuple, and sorts below an escaped zero byte.
_END: Final = b"\0\1"
_ZERO: Final = b"\0\2"
_MAX_INT_BYTES: Final = 127
_INT_HEADERS: Final = [bytes((0x80 + length,)) for length in range(_MAX_INT_BYTES + 1)]

_FIRST_INSTANT: Final = datetime.min.replace(tzinfo=UTC)
_ALL_INSTANTS: Final = datetime.max - datetime.min
_MICROSECOND: Final = timedelta(microseconds=1)
#: Makes room for the bounds that precede `_FIRST_INSTANT`, and avoids a leading zero, which would be escaped.
_INSTANT_BIAS: Final = 1 << 62

#: The first byte of an enum member or a `Literal` value.
_BOOL_TAG: Final = b"\1"
_INT_TAG: Final = b"\2"
_STR_TAG: Final = b"\3"

_UNSUPPORTED: Final = (
    "the key of a Table must be str, bytes, int, bool, UUID, datetime, date, an enum, a Literal or a fixed-length tuple "
    "of those, without constraints"
)


def encode_text(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def decode_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogatepass")


def encode_float(number: float) -> bytes:
    """Returns 8 bytes. The number must not be NaN."""
    data = _FLOAT.pack(-(number + 0.0))  # the addition turns -0.0 into 0.0
    return data if number >= 0 else _FLOAT.pack(number).translate(_INVERT)


def decode_float(data: bytes) -> float:
    """Decodes the first 8 bytes."""
    number: float = -_FLOAT.unpack_from(data)[0] if data[0] & 0x80 else _FLOAT.unpack(data[:8].translate(_INVERT))[0]
    return number


def encode_item(data: bytes) -> bytes:
    """Encodes a key so that another one can follow it."""
    return data.replace(b"\0", _ZERO) + _END


def split_item(data: bytes) -> tuple[bytes, bytes]:
    """Returns the first item, and what follows it."""
    item, _, rest = data.partition(_END)
    return item.replace(_ZERO, b"\0"), rest


def encode_int(number: int) -> bytes:
    """The first byte orders the numbers by their sign and length."""
    length = (number.bit_length() + 7) // 8
    if length > _MAX_INT_BYTES:
        raise ValueError(f"an int key is limited to {8 * _MAX_INT_BYTES} bits; use its bytes as the key")
    data = _INT_HEADERS[length] + abs(number).to_bytes(length, "big")
    return data if number >= 0 else data.translate(_INVERT)


def _decode_int(data: bytes) -> int:
    return int.from_bytes(data[1:], "big") if data[0] & 0x80 else -int.from_bytes(data[1:].translate(_INVERT), "big")


def _encode_uuid(key: UUID) -> bytes:
    return key.bytes


def _decode_uuid(data: bytes) -> UUID:
    return UUID(bytes=data)


def _encode_bool(key: bool) -> bytes:
    return b"\2" if key else b"\1"


def _decode_bool(data: bytes) -> bool:
    return data == b"\2"


def _encode_date(key: date) -> bytes:
    if isinstance(key, datetime):
        raise TypeError("expected date, got datetime; pass its date()")
    return key.toordinal().to_bytes(3, "big")


def _decode_date(data: bytes) -> date:
    return date.fromordinal(int.from_bytes(data, "big"))


def _since_first_instant(key: datetime) -> timedelta:
    """Unlike `astimezone`, this cannot overflow."""
    if key.utcoffset() is None:
        raise TypeError("expected a datetime with a time zone, got a naive one; give it a tzinfo, such as timezone.utc")
    return datetime.__sub__(key, _FIRST_INSTANT)  # a subclass may have its own arithmetic


def _encode_datetime(key: datetime) -> bytes:
    return (_since_first_instant(key) // _MICROSECOND + _INSTANT_BIAS).to_bytes(8, "big")


def _decode_datetime(data: bytes) -> datetime:
    return _FIRST_INSTANT + _MICROSECOND * (int.from_bytes(data, "big") - _INSTANT_BIAS)


def _check_datetime(key: datetime, version: int | None) -> None:
    if not timedelta(0) <= _since_first_instant(key) <= _ALL_INSTANTS:
        raise ValueError(f"{key.isoformat()} is outside the years 1 to 9999 in UTC; use a datetime within them")


def _encode_choice(key: Any) -> bytes:
    """Encodes an enum member or a `Literal` value. The bytes depend only on the value, so the type can gain others."""
    value = _value_of(key)
    if isinstance(value, str):
        return _STR_TAG + encode_text(value)
    if isinstance(value, bool):
        return _BOOL_TAG + _encode_bool(value)
    if isinstance(value, int):
        return _INT_TAG + encode_int(value)
    raise TypeError(f"expected an enum member or a Literal value, got {type(key).__name__}")


def _decode_choice(data: bytes) -> str | int:
    return _CHOICE_DECODERS[data[:1]](data[1:])


def _value_of(key: Any) -> Any:
    return key.value if isinstance(key, Enum) else key


_CHOICE_DECODERS: Final[dict[bytes, Callable[[bytes], str | int]]] = {
    _BOOL_TAG: _decode_bool,
    _INT_TAG: _decode_int,
    _STR_TAG: decode_text,
}

#: Gets a stored enum or `Literal` value that the key's type lacks. It raises, or returns what the key has instead.
OnUnknown = Callable[[str | int], Any]


class KeyCodec(NamedTuple):
    """The encoders raise `TypeError` for a value of another type."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    #: Returns what the encoded keys with a prefix start with. For a tuple, a prefix is its first items.
    encode_prefix: Callable[[Any], bytes]
    #: Like `encode`, but a tuple may be shorter. It then sorts below all keys that start with its items.
    encode_bound: Callable[[Any], bytes]
    #: The name of the encoding, or those of a tuple's items. Codecs with the same one give a key the same bytes.
    encoding: str | tuple[Any, ...]
    #: Some keys that `encode` accepts can be looked up, but not stored, because `decode` could not return them. This
    #: raises `TypeError` or `ValueError` for those. It also takes the active version of the class, or None for the newest.
    check: Callable[[Any, int | None], None] | None = None


def _stored_value(value: str | int) -> str | int:
    return value


def key_codec(annotation: Any, on_unknown: OnUnknown = _stored_value) -> KeyCodec:
    """Raises `TypeError` unless the type can be the key of a table."""
    return codec_of(seen.type_info(annotation), on_unknown)


def key_codec_for_text(text: str) -> KeyCodec:
    """Returns the codec for a key's type text, which needs no class. It decodes an enum member to its value."""
    return key_codec(type_of(text))


def codec_of(info: seen.Type, on_unknown: OnUnknown = _stored_value) -> KeyCodec:
    """Like `key_codec`, for a result of `type_info`."""
    kind = bare(info)
    limits = constraints(kind)
    if isinstance(kind, seen.DateTimeType) and kind.tz:
        del limits["tz"]  # every such key has a time zone

    if not limits:
        if type(kind) in _SCALAR_CODECS:
            return _SCALAR_CODECS[type(kind)]
        if isinstance(kind, seen.TupleType):
            return _tuple_codec([codec_of(one, on_unknown) for one in kind.item_types])
        if isinstance(kind, (seen.EnumType, seen.LiteralType, seen.UnionType)):
            return _choice_codec(info, on_unknown)
    raise TypeError(_UNSUPPORTED)


def has_only_original_types(encoding: str | tuple[Any, ...]) -> bool:
    """Returns whether releases up to 0.8.0 support such a key."""
    if isinstance(encoding, tuple):
        return all(map(has_only_original_types, encoding))
    return encoding in ("str", "bytes", "int")


def _scalar_codec(kind: type, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> KeyCodec:
    def checked(key: Any) -> bytes:
        if not isinstance(key, kind):
            raise TypeError(f"expected {kind.__name__}, got {type(key).__name__}")
        return encode(key)

    encode_prefix = checked if has_only_original_types(kind.__name__) else _reject_prefix
    return KeyCodec(checked, decode, encode_prefix, checked, kind.__name__)


def _reject_prefix(prefix: Any) -> bytes:
    raise TypeError("its keys are not strings, bytes or tuples; use start and stop")


_SCALAR_CODECS: Final[dict[type[seen.Type], KeyCodec]] = {
    seen.StrType: _scalar_codec(str, encode_text, decode_text),
    seen.BytesType: _scalar_codec(bytes, bytes, bytes),
    seen.IntType: _scalar_codec(int, encode_int, _decode_int),
    seen.BoolType: _scalar_codec(bool, _encode_bool, _decode_bool),
    seen.UUIDType: _scalar_codec(UUID, _encode_uuid, _decode_uuid),
    seen.DateType: _scalar_codec(date, _encode_date, _decode_date),
    seen.DateTimeType: _scalar_codec(datetime, _encode_datetime, _decode_datetime)._replace(check=_check_datetime),
}


def _choices_in(info: seen.Type) -> Iterator[tuple[Any, int]]:
    """Yields each enum member or `Literal` value of a type, with the version of the class that added it, or 0."""
    kind = bare(info)
    if isinstance(kind, seen.UnionType):
        for member in kind.types:
            yield from _choices_in(member)
        return

    if not isinstance(kind, (seen.EnumType, seen.LiteralType)):
        raise TypeError(_UNSUPPORTED)
    if isinstance(kind, seen.EnumType) and issubclass(kind.cls, Flag):
        raise TypeError(f"the key of a Table cannot be a Flag, such as {kind.cls.__name__}; use its value, an int")

    added_in = marked_values(info) or marked_values(kind)
    for choice in kind.cls if isinstance(kind, seen.EnumType) else kind.values:
        value = _value_of(choice)
        if not isinstance(value, (str, int)):
            raise TypeError(f"an enum or a Literal in the key of a Table must have str or int values, not {value!r}")
        yield choice, added_in.get(value, 0)


def _choice_codec(info: seen.Type, on_unknown: OnUnknown) -> KeyCodec:
    choices: dict[bytes, Any] = {}
    added_in: dict[bytes, int] = {}
    for choice, since in _choices_in(info):
        data = _encode_choice(choice)
        choices[data], added_in[data] = choice, since

    def encode(key: Any) -> bytes:
        data = _encode_choice(key)
        declared = choices.get(data)
        is_converted = declared is not key and running_format() >= STRICT_CONVERSION_FORMAT
        if is_converted and (changed := changed_meaning(key, declared)):
            raise TypeError(changed)
        return data

    def decode(data: bytes) -> Any:
        return choices[data] if data in choices else on_unknown(_decode_choice(data))

    def check(key: Any, version: int | None) -> None:
        """A release that lacks the value must raise the same text as one in which it is not active yet."""
        data = _encode_choice(key)
        if data not in choices and isinstance(key, Enum) and running_format() >= STRICT_CONVERSION_FORMAT:
            raise TypeError(f"{type(key).__name__}.{key.name} is not a value of its type")
        if data not in choices or (version is not None and added_in[data] > version):
            raise TypeError(f"{_decode_choice(data)!r:.100} is not a value of its type in this version of the class")

    return KeyCodec(encode, decode, _reject_prefix, encode, "choice", check)


def _tuple_codec(items: list[KeyCodec]) -> KeyCodec:
    def wrong_shape(key: Any) -> TypeError:
        found = f"{len(key)} items" if isinstance(key, tuple) else type(key).__name__
        return TypeError(f"expected a tuple of {len(items)} items, got {found}")

    def encode(key: Any, is_prefix: bool = False) -> bytes:
        if not isinstance(key, tuple) or len(key) > len(items) or (len(key) < len(items) and not is_prefix):
            raise wrong_shape(key)
        return b"".join([encode_item(codec.encode(item)) for codec, item in zip(items, key)])

    def encode_bound(key: Any) -> bytes:
        if not isinstance(key, tuple) or len(key) > len(items):
            raise wrong_shape(key)
        return b"".join([encode_item(codec.encode_bound(item)) for codec, item in zip(items, key)])

    def decode(data: bytes) -> tuple[Any, ...]:
        return tuple([codec.decode(item.replace(_ZERO, b"\0")) for codec, item in zip(items, data.split(_END))])

    checks = [(index, codec.check) for index, codec in enumerate(items) if codec.check is not None]

    def check(key: Any, version: int | None) -> None:
        for index, check_item in checks:
            check_item(key[index], version)

    encoding = tuple(codec.encoding for codec in items)
    return KeyCodec(
        encode, decode, lambda prefix: encode(prefix, True), encode_bound, encoding, check if checks else None
    )
