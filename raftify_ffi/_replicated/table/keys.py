"""Encodings of keys as bytes that sort like the keys themselves."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from msgspec import inspect as seen

from ..codec.type_info import bare, constraints

_FLOAT: Final = struct.Struct(">d")
_INVERT: Final = bytes(range(255, -1, -1))
#: Ends an item of a tuple, and sorts below an escaped zero byte.
_END: Final = b"\0\1"
_ZERO: Final = b"\0\2"
_MAX_INT_BYTES: Final = 127
_INT_HEADERS: Final = [bytes((0x80 + length,)) for length in range(_MAX_INT_BYTES + 1)]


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


def _encode_int(number: int) -> bytes:
    """The first byte orders the numbers by their sign and length."""
    length = (number.bit_length() + 7) // 8
    if length > _MAX_INT_BYTES:
        raise ValueError(f"an int key is limited to {8 * _MAX_INT_BYTES} bits; use its bytes as the key")
    data = _INT_HEADERS[length] + abs(number).to_bytes(length, "big")
    return data if number >= 0 else data.translate(_INVERT)


def _decode_int(data: bytes) -> int:
    return int.from_bytes(data[1:], "big") if data[0] & 0x80 else -int.from_bytes(data[1:].translate(_INVERT), "big")


class KeyCodec(NamedTuple):
    """Both encoders raise `TypeError` for a value of another type."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    #: Returns what the encoded keys with a prefix start with. For a tuple, a prefix is its first items.
    encode_prefix: Callable[[Any], bytes]


def key_codec(annotation: Any) -> KeyCodec:
    """Raises `TypeError` unless the type can be the key of a table."""
    return _codec_of(seen.type_info(annotation))


def _codec_of(info: seen.Type) -> KeyCodec:
    info = bare(info)
    if not constraints(info):
        if isinstance(info, seen.StrType):
            return _scalar_codec(str, encode_text, decode_text)
        if isinstance(info, seen.BytesType):
            return _scalar_codec(bytes, bytes, bytes)
        if isinstance(info, seen.IntType):
            return _scalar_codec(int, _encode_int, _decode_int)
        if isinstance(info, seen.TupleType):
            return _tuple_codec([_codec_of(one) for one in info.item_types])
    raise TypeError("the key of a Table must be str, bytes, int or a fixed-length tuple of those, without constraints")


def _scalar_codec(kind: type, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> KeyCodec:
    def checked(key: Any) -> bytes:
        if not isinstance(key, kind):
            raise TypeError(f"expected {kind.__name__}, got {type(key).__name__}")
        return encode(key)

    return KeyCodec(checked, decode, checked)


def _tuple_codec(items: list[KeyCodec]) -> KeyCodec:
    def encode(key: Any, is_prefix: bool = False) -> bytes:
        if not isinstance(key, tuple) or len(key) > len(items) or (len(key) < len(items) and not is_prefix):
            found = f"{len(key)} items" if isinstance(key, tuple) else type(key).__name__
            raise TypeError(f"expected a tuple of {len(items)} items, got {found}")
        return b"".join([encode_item(codec.encode(item)) for codec, item in zip(items, key)])

    def decode(data: bytes) -> tuple[Any, ...]:
        return tuple([codec.decode(item.replace(_ZERO, b"\0")) for codec, item in zip(items, data.split(_END))])

    return KeyCodec(encode, decode, lambda prefix: encode(prefix, True))
