"""Converts between the encoded keys of a table and JSON. A key has the same form as a value of its type."""

from collections.abc import Callable
from datetime import date, datetime
from functools import cached_property, partial
from typing import Any, Final
from uuid import UUID

from .._values.codec.zones import decode_with_zones
from .._values.json.json_form import json_form, show_untyped
from .._values.json.json_scalars import SURROGATE, as_base64, from_base64, is_base64
from .._values.json.json_text import InvalidValue, at, quoted
from .._values.types.stored_types import Member, type_text
from .keys import KeyCodec, decode_text, encode_text, key_codec_for_text

_Read = Callable[[Any], Any]
#: Turns the stored value of a row into that of a key, by kind.
_KEY_TYPES: Final[dict[str, _Read]] = {"int": int, "UUID": UUID, "date": date.fromisoformat}


class KeyForm:
    """The methods that take JSON raise `InvalidValue`."""

    def __init__(self, members: list[Member]) -> None:
        self._members = members
        self._read = _reader(members)
        self.is_tuple = [one.kind for one in members] == ["tuple"]

    @cached_property
    def _codec(self) -> KeyCodec:
        return key_codec_for_text(type_text(self._members))

    def to_json(self, data: bytes) -> Any:
        return _shown(self._codec.decode(data))

    def from_json(self, value: Any) -> bytes:
        return self._encoded(self._encode_checked, value)

    def bound_from_json(self, value: Any) -> bytes:
        """A tuple may be shorter, and its first item alone needs no array."""
        return self._encoded(self._codec.encode_bound, self._as_items(value))

    def prefix_from_json(self, value: Any) -> bytes:
        return self._encoded(self._codec.encode_prefix, self._as_items(value))

    def _as_items(self, value: Any) -> Any:
        return [value] if self.is_tuple and not isinstance(value, list) else value

    def _encode_checked(self, key: Any) -> bytes:
        data = self._codec.encode(key)
        if self._codec.check is not None:
            self._codec.check(key, None)
        return data

    def _encoded(self, encode: Callable[[Any], bytes], value: Any) -> bytes:
        key = self._read(value)
        try:
            return encode(key)
        except (TypeError, ValueError) as error:
            raise InvalidValue(str(error)) from None


def _shown(key: Any) -> Any:
    if isinstance(key, str):
        # JSON would join two lone surrogates to one character, and most tools replace them.
        return as_base64(encode_text(key)) if not key.isascii() and SURROGATE.search(key) else key
    if isinstance(key, int):
        return key
    if isinstance(key, tuple):
        return list(map(_shown, key))
    return show_untyped(key) if isinstance(key, (bytes, datetime)) else str(key)


def _reader(members: list[Member]) -> _Read:
    kind = members[0].kind if members else ""
    if kind == "tuple":
        return partial(_read_tuple, type_text(members), list(map(_reader, members[0].items)))
    if kind == "str":
        return _read_str

    form = json_form(members)
    if kind == "datetime":
        return lambda value: _aware(decode_with_zones(form.from_json(value)))
    if kind in _KEY_TYPES:
        return lambda value: _KEY_TYPES[kind](form.store(value))
    return form.store


def _read_tuple(name: str, items: list[_Read], value: Any) -> tuple[Any, ...]:
    if not isinstance(value, list) or len(value) > len(items):
        raise InvalidValue(f"expected {name} as a JSON array, got {quoted(value)}")
    return tuple(at(number, read, item) for number, (read, item) in enumerate(zip(items, value)))


def _read_str(value: Any) -> str:
    if isinstance(value, str):
        return value
    if not is_base64(value):
        raise InvalidValue(f"expected str, got {quoted(value)}")
    try:
        return decode_text(from_base64(value))
    except UnicodeDecodeError:
        raise InvalidValue(f"expected the UTF-8 of a str, got {quoted(value)}") from None


def _aware(stored: str | datetime) -> datetime:
    key = datetime.fromisoformat(stored) if isinstance(stored, str) else stored
    if key.tzinfo is None:
        raise InvalidValue("a datetime in a key needs a time zone; add Z for UTC, or an offset such as +01:00")
    return key
