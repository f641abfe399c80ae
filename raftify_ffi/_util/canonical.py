"""Canonicalizes values that contain sets, so that they encode identically on every node."""

import copy
import dataclasses
from collections.abc import Callable
from datetime import datetime, time, timedelta
from typing import Any, Final

import msgspec

from .large_values import safe_encode
from .models import is_model, stored_entries
from .wrapped_values import unwrapped, wrapper_name

SETS: Final = (set, frozenset)
_UNCHANGED_TYPES: Final = frozenset((type(None), bool, float, str, bytes))
#: The decoder only accepts UTC offsets in whole minutes.
_MINUTE: Final = timedelta(minutes=1)


class Replacement:
    """A MessagePack extension that `encode` writes in place of a value. Unlike an `Ext`, it can be a dict key."""

    __slots__ = ("extension",)

    def __init__(self, extension: msgspec.msgpack.Ext) -> None:
        self.extension = extension


def _extension_of(value: object) -> msgspec.msgpack.Ext:
    if type(value) is not Replacement:
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return value.extension


#: Encodes the result of `ordered`.
encode: Final = safe_encode(msgspec.msgpack.Encoder(enc_hook=_extension_of))
ReplaceTime = Callable[[datetime | time], Replacement | str | None]
_ModelEntries = Callable[[Any], Any]


def ordered(
    value: Any,
    digits: bool = False,
    offsets: bool = False,
    times: ReplaceTime | None = None,
    models: bool | _ModelEntries = False,
) -> Any:
    """Returns the value with each set replaced by a list, sorted by the encoded bytes of its items.

    This makes unordered values deterministic across nodes.

    With `digits`, an integer outside MessagePack's range becomes a decimal string. With `offsets`, a datetime that is
    not in UTC becomes an ISO 8601 string, because a MessagePack timestamp has no UTC offset. `times` may choose another
    encoding for each datetime and time. With `models`, a pydantic model becomes the dict that stands for it. It
    may also be the function that returns this dict (`stored_objects.py`). URLs and the like are then replaced too.
    """
    kind = type(value)
    changed: Any
    if kind in _UNCHANGED_TYPES:
        return value
    if kind is int:
        return str(value) if digits and not -(1 << 63) <= value < 1 << 64 else value
    if times is not None and kind in (datetime, time) and (changed := times(value)) is not None:
        return changed
    if kind is datetime:
        offset = value.utcoffset() if offsets else None
        return value.isoformat() if offset and not offset % _MINUTE else value
    if kind in SETS:
        return sorted((ordered(one, digits, offsets, times, models) for one in value), key=encode)
    if isinstance(value, dict):
        return {
            _as_key(ordered(key, digits, offsets, times, models)): ordered(one, digits, offsets, times, models)
            for key, one in value.items()
        }
    if isinstance(value, (list, tuple)):
        return [ordered(one, digits, offsets, times, models) for one in value]
    if isinstance(value, msgspec.Struct):
        changed = copy.copy(value)
        for name in value.__struct_fields__:
            msgspec.structs.force_setattr(changed, name, ordered(getattr(value, name), digits, offsets, times, models))
        return changed
    if dataclasses.is_dataclass(value):
        changed = copy.copy(value)
        for field in dataclasses.fields(value):
            object.__setattr__(changed, field.name, ordered(getattr(value, field.name), digits, offsets, times, models))
        return changed
    if models and is_model(kind):
        entries = stored_entries(value) if models is True else models(value)
        return ordered(entries, digits, offsets, times, models)
    if callable(models) and kind is frozendict:
        return ordered(dict(value), digits, offsets, times, models)
    if callable(models) and wrapper_name(kind) is not None:
        return unwrapped(value)
    return value


def _as_key(value: Any) -> Any:
    """Replaces lists by tuples, so that a result of `ordered` can be a dict key."""
    return tuple(map(_as_key, value)) if isinstance(value, list) else value
