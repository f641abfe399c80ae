"""Stores the time zones of `datetime` and `time` values in snapshots.

The ordinary encoding keeps only a UTC offset in whole minutes. A value that has more is written as a MessagePack
extension. Otherwise a restarted node would compute other times than the rest, for example across a daylight saving change.
"""

from __future__ import annotations

from datetime import datetime, time, timedelta, timezone, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec
from msgspec import msgpack

from ..._util.canonical import Replacement
from .validation import contents

#: The extension type of each class.
_CODES: Final[dict[Any, int]] = {datetime: 1, time: 2}
_CLASSES: Final = {code: cls for cls, code in _CODES.items()}
_MINUTE: Final = timedelta(minutes=1)
_MICROSECOND: Final = timedelta(microseconds=1)


class _Zoned(msgspec.Struct, array_like=True):
    """The contents of the extension."""

    #: The local time in ISO 8601, without an offset.
    local: str
    fold: int
    #: A key of the time zone database, or a fixed offset in microseconds with its name, or None for a naive value.
    zone: str | tuple[int, str] | None


def has_zones(value: Any) -> bool:
    """Whether the value contains a time that needs the extension."""
    return any(kind in _CODES and any(map(_needs_extension, found)) for kind, found in contents(value))


def _needs_extension(value: datetime | time) -> bool:
    zone = value.tzinfo
    if zone is None or zone is timezone.utc:
        return bool(value.fold)
    if (offset := zone.utcoffset(None)) is None:
        return isinstance(zone, ZoneInfo) and zone.key is not None  # the rules of any other zone cannot be stored
    return bool(value.fold or offset % _MINUTE) or value.tzname() not in (None, timezone(offset).tzname(None))


def with_zone(value: datetime | time) -> Replacement | None:
    """Returns the extension for a value that needs it."""
    if not _needs_extension(value):
        return None
    zone: str | tuple[int, str] | None = None
    if isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key is not None:
        zone = value.tzinfo.key
    elif (offset := value.utcoffset()) is not None:
        zone = offset // _MICROSECOND, value.tzname() or timezone(offset).tzname(None)
    stored = _Zoned(value.replace(tzinfo=None).isoformat(), value.fold, zone)
    return Replacement(msgpack.Ext(_CODES[type(value)], msgpack.encode(stored)))


def decode_with_zones(data: Any) -> Any:
    """Decodes data without its declared type. Each extension becomes a `datetime` or a `time`."""
    return msgpack.decode(data, ext_hook=_from_extension)


def _from_extension(code: int, data: memoryview) -> datetime | time:
    if code not in _CLASSES:
        raise ValueError(f"unknown MessagePack extension {code}")
    stored = msgpack.decode(data, type=_Zoned)
    value: datetime | time = _CLASSES[code].fromisoformat(stored.local)
    return value.replace(tzinfo=None if stored.zone is None else _zone(stored.zone), fold=stored.fold)


def _zone(stored: str | tuple[int, str]) -> tzinfo:
    if isinstance(stored, tuple):
        offset, name = stored[0] * _MICROSECOND, stored[1]
        return timezone(offset) if name == timezone(offset).tzname(None) else timezone(offset, name)
    try:
        return ZoneInfo(stored)
    except ZoneInfoNotFoundError:
        raise ValueError(
            f"the state uses the time zone {stored!r}, which this machine does not have; install or update tzdata"
        ) from None
