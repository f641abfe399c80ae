"""Stores the time zones of `datetime` and `time` values in snapshots.

The ordinary encoding keeps only a UTC offset in whole minutes. A value that has more is written as a MessagePack
extension. Otherwise a restarted node would compute other times than the rest, for example across a daylight saving change.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from datetime import datetime, time, timedelta, timezone, tzinfo
from importlib import import_module
from typing import Any, Final, Literal
from zoneinfo import ZoneInfo

import msgspec
from msgspec import msgpack

from ..._util.canonical import Replacement
from .validation import contents

#: The extension type of each class.
_CODES: Final[dict[Any, int]] = {datetime: 1, time: 2}
_CLASSES: Final = {code: cls for cls, code in _CODES.items()}
_MINUTE: Final = timedelta(minutes=1)
_MICROSECOND: Final = timedelta(microseconds=1)


class _LibraryZone(msgspec.Struct):
    """A zone of pytz or dateutil. It is restored by the same library, because their date arithmetic differs."""

    library: Literal["pytz", "dateutil"]
    key: str
    #: pytz has one object for each period of a zone: its UTC offset and DST offset in seconds, and its abbreviation.
    period: tuple[int, int, str] | None = None


class _Zoned(msgspec.Struct, array_like=True):
    """The contents of the extension."""

    #: The local time in ISO 8601, without an offset.
    local: str
    fold: int
    #: A key of the time zone database, a zone of another library, a fixed offset in microseconds with its name, or None
    #: for a naive value.
    zone: str | _LibraryZone | tuple[int, str] | None


def has_zones(value: Any) -> bool:
    """Whether the value contains a time that needs the extension."""
    return any(kind in _CODES and any(map(_needs_extension, found)) for kind, found in contents(value))


def _needs_extension(value: datetime | time) -> bool:
    zone = value.tzinfo
    if zone is None or zone is timezone.utc:
        return bool(value.fold)
    if (offset := zone.utcoffset(None)) is None:
        return _named(zone) is not None  # the rules of any other zone cannot be stored
    return bool(value.fold or offset % _MINUTE) or value.tzname() not in (None, timezone(offset).tzname(None))


def _named(zone: Any) -> str | _LibraryZone | None:
    """Identifies a zone of the time zone database. Returns None for any other."""
    if isinstance(zone, ZoneInfo):
        return zone.key
    pytz, dateutil = sys.modules.get("pytz.tzinfo"), sys.modules.get("dateutil.tz")
    if pytz is not None and isinstance(zone, pytz.DstTzInfo):
        _, (key, offset, dst, name) = zone.__reduce__()
        return _LibraryZone("pytz", key, (offset, dst, name))
    if dateutil is not None and isinstance(zone, dateutil.tzfile):
        # Only its repr, such as `tzfile('/usr/share/zoneinfo/Europe/Paris')`, names the zone in every release.
        key = repr(zone).partition("'")[2].partition("'")[0].rpartition("zoneinfo/")[2]
        # An absolute path, such as /etc/localtime, may hold another zone on each node.
        return _LibraryZone("dateutil", key) if key and not os.path.isabs(key) and dateutil.gettz(key) == zone else None
    return None


def with_zone(value: datetime | time) -> Replacement | None:
    """Returns the extension for a value that needs it."""
    if not _needs_extension(value):
        return None
    zone: str | _LibraryZone | tuple[int, str] | None = _named(value.tzinfo)
    if zone is None and (offset := value.utcoffset()) is not None:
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


def _zone(stored: str | _LibraryZone | tuple[int, str]) -> tzinfo:
    if isinstance(stored, tuple):
        offset, name = stored[0] * _MICROSECOND, stored[1]
        return timezone(offset) if name == timezone(offset).tzname(None) else timezone(offset, name)
    key, package = (stored, "tzdata") if isinstance(stored, str) else (stored.key, stored.library)
    zone: tzinfo | None = None
    with suppress(KeyError, ImportError):
        if isinstance(stored, str):
            zone = ZoneInfo(key)
        elif stored.period is not None:
            zone = import_module("pytz.tzinfo").unpickler(key, *stored.period)
        else:
            zone = import_module("dateutil.tz").gettz(key)
    if zone is None:
        raise ValueError(
            f"the state uses the time zone {key!r}, which this machine does not have; install or update {package}"
        )
    return zone
