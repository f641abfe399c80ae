"""Lets a command tell that a stored value has only the fields of a handle's type, so that it can be replaced unread.

`DeclaredFields.cover`, `is_small` and `decode_fields` decide the outcomes of commands, so they must never change.
"""

from typing import Any, Final

import msgspec
from msgspec import inspect, msgpack

from .unknown_fields import has_records, named_fields

_MAX_BYTES: Final = 16 << 10
#: It limits the depth of a value, so that decoding it cannot exhaust the stack of only some nodes.
_MAX_CONTAINERS: Final = 400
_CONTAINER_HEADERS: Final = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))


class DeclaredFields(msgspec.Struct, array_like=True, omit_defaults=True):
    """The records within a type. None stands for a type that has none."""

    #: For a record.
    fields: dict[str, DeclaredFields | None] | None = None
    #: For the items of a list or set, or the values of a dict.
    items: DeclaredFields | None = None

    def cover(self, data: bytes) -> bool:
        """Returns whether an encoded value certainly has no other fields."""
        try:
            return is_small(data) and self._cover(msgpack.decode(data))
        except TypeError, ValueError, OverflowError, msgspec.MsgspecError:
            return False

    def _cover(self, value: Any) -> bool:
        if self.fields is not None and isinstance(value, dict):
            if not value.keys() <= self.fields.keys():
                return False
            return all(inner._cover(value.get(name)) for name, inner in self.fields.items() if inner is not None)

        if self.items is not None and isinstance(value, (dict, list)):
            return all(map(self.items._cover, value.values() if isinstance(value, dict) else value))
        return True


_decode: Final = msgpack.Decoder(DeclaredFields).decode


def is_small(data: bytes) -> bool:
    """Returns whether a command may decode it. Bytes within strings and numbers can count as containers too."""
    return len(data) <= _MAX_BYTES and len(data) - len(data.translate(None, _CONTAINER_HEADERS)) <= _MAX_CONTAINERS


def decode_fields(data: bytes) -> DeclaredFields | None:
    """Returns None for invalid data."""
    try:
        return _decode(data) if is_small(data) else None
    except ValueError, msgspec.MsgspecError:
        return None


class _Indescribable(Exception):
    pass


def encode_fields(kind: inspect.Type) -> bytes | None:
    """Returns None for a type without records, and for one that is recursive, or has unions of records or records in arrays."""
    try:
        fields = _fields_in(kind, ())
    except _Indescribable:
        return None
    data = msgpack.encode(fields)
    return data if fields is not None and is_small(data) else None


def _fields_in(kind: inspect.Type, within: tuple[int, ...]) -> DeclaredFields | None:
    if not has_records(kind):
        return None
    if isinstance(kind, inspect.Metadata):
        return _fields_in(kind.type, within)
    if isinstance(kind, inspect.UnionType):
        members = [one for one in kind.types if has_records(one)]
        if len(members) > 1:
            raise _Indescribable
        return _fields_in(members[0], within)

    if id(kind) in within:  # it is recursive
        raise _Indescribable
    within = (*within, id(kind))
    if isinstance(kind, inspect.CollectionType):
        return DeclaredFields(items=_fields_in(kind.item_type, within))
    if hasattr(kind, "value_type"):
        return DeclaredFields(items=_fields_in(kind.value_type, within))

    fields = named_fields(kind)
    if fields is None:
        raise _Indescribable
    return DeclaredFields({name: _fields_in(inner, within) for name, inner in fields.items()})
