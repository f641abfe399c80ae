"""Decodes stored values without their types, and without loading their time zones."""

from typing import Any, Final

import msgspec
from msgspec import msgpack

from ..types.additions import map_as_array

_MAP_STARTS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
_ARRAY_STARTS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))

#: Stands for a field that a record leaves to its default, if that record is stored as an array. It is never stored.
OMITTED: Final = msgpack.encode(msgpack.Ext(127, b""))


class Extension(msgspec.Struct, frozen=True):
    """A time with its zone. Unlike msgspec's `Ext`, it can be a dict key."""

    code: int
    data: bytes


class _MapInKey(dict[Any, Any]):
    """A record within the key of a dict."""

    def __hash__(self) -> int:  # type: ignore[override]
        return hash(tuple(self.items()))


_decode: Final = msgpack.Decoder(ext_hook=lambda code, data: Extension(code, bytes(data))).decode
_read_array: Final = msgpack.Decoder(list[msgspec.Raw]).decode


def decode_untyped(data: bytes) -> Any:
    """An array within a dict's key becomes a tuple."""
    try:
        return _decode(data)
    except msgspec.DecodeError:  # a key may contain a map
        return _decode_piecewise(data, is_key=False)


def _decode_piecewise(data: bytes, is_key: bool) -> Any:
    if data[0] in _ARRAY_STARTS:
        items = [_decode_piecewise(bytes(item), is_key) for item in _read_array(data)]
        return tuple(items) if is_key else items
    if data[0] not in _MAP_STARTS:
        return _decode(data)

    _, parts = map_as_array(data)
    keys = [_decode_piecewise(bytes(key), is_key=True) for key in parts[::2]]
    values = [_decode_piecewise(bytes(value), is_key) for value in parts[1::2]]
    return _MapInKey(zip(keys, values)) if is_key else dict(zip(keys, values))
