"""Canonicalizes values that contain sets, so that they encode identically on every node."""

from __future__ import annotations

import copy
import dataclasses
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec

_encode: Final = msgspec.msgpack.Encoder().encode
SETS: Final = (set, frozenset)
#: The decoder only accepts UTC offsets in whole minutes.
_MINUTE: Final = timedelta(minutes=1)


def ordered(value: Any, digits: bool = False, offsets: bool = False) -> Any:
    """Returns the value with each set replaced by a list, sorted by the encoded bytes of its items.

    This makes unordered values deterministic across nodes.

    With `digits`, an integer outside MessagePack's range becomes a decimal string. With `offsets`, a datetime that is
    not in UTC becomes an ISO 8601 string, because a MessagePack timestamp has no UTC offset.
    """
    kind = type(value)
    changed: Any
    if kind is int:
        return str(value) if digits and not -(1 << 63) <= value < 1 << 64 else value
    if kind is datetime:
        offset = value.utcoffset() if offsets else None
        return value.isoformat() if offset and not offset % _MINUTE else value
    if kind in SETS:
        return sorted((ordered(one, digits, offsets) for one in value), key=_encode)
    if isinstance(value, dict):
        return {_ordered_key(key, digits, offsets): ordered(one, digits, offsets) for key, one in value.items()}
    if isinstance(value, (list, tuple)):
        return [ordered(one, digits, offsets) for one in value]
    if isinstance(value, msgspec.Struct):
        changed = copy.copy(value)
        for name in value.__struct_fields__:
            msgspec.structs.force_setattr(changed, name, ordered(getattr(value, name), digits, offsets))
        return changed
    if dataclasses.is_dataclass(value):
        changed = copy.copy(value)
        for field in dataclasses.fields(value):
            object.__setattr__(changed, field.name, ordered(getattr(value, field.name), digits, offsets))
        return changed
    return value


def _ordered_key(key: Any, digits: bool, offsets: bool) -> Any:
    """Like `ordered`, but returns tuples instead of lists, so that the result can be a dict key."""
    in_order = ordered(key, digits, offsets)
    return tuple(_ordered_key(one, digits, offsets) for one in in_order) if isinstance(in_order, list) else in_order
