"""Stores the time zones of `datetime` and `time` values in snapshots and in the rows of tables.

The ordinary encoding keeps only a UTC offset in whole minutes. A value that has more is written as a MessagePack
extension. Otherwise a restarted node would compute other times than the rest, for example across a daylight saving change.
"""

import os
import pickle
import re
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from functools import lru_cache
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


class MissingZone(ValueError):
    """This machine lacks a zone that is stored."""


class _LibraryZone(msgspec.Struct, frozen=True):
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


_decode_extension: Final = msgpack.Decoder(_Zoned).decode

_SHORT_STRING: Final = b"|".join(b"%c.{%d}" % (0xA0 + length, length) for length in range(1, 32))
#: Finds the library and the key in an encoded `_Zoned`. It can also match within other values.
_STORED_ZONE: Final = re.compile(
    rb"\x93[\xa8-\xba][0-9T:.-]{8,26}[\x00\x01]((?:\x83\xa7library.[a-z]+\xa3key)?(?:%b|\xd9.{33}))" % _SHORT_STRING,
    re.DOTALL,
)


def has_zones(value: Any) -> bool:
    """Whether the value contains a time that needs the extension."""
    return any(kind in _CODES and any(map(_needs_extension, found)) for kind, found in contents(value))


def has_named_zones(groups: Iterable[tuple[type, list[Any]]]) -> bool:
    """Whether the `contents` of a value have a time that needs the extension for a zone of the time zone database."""
    return any(kind in _CODES and any(map(_has_named_zone, found)) for kind, found in groups)


def _has_named_zone(value: datetime | time) -> bool:
    zone = value.tzinfo
    if zone is None or type(zone) is timezone:
        return False
    return _needs_extension(value) and _named(zone) is not None and not _is_from_file(zone)


def _is_from_file(zone: tzinfo) -> bool:
    """The key of a zone from `ZoneInfo.from_file` is only a label. That is why such a zone cannot be pickled."""
    try:
        zone.__reduce__()
    except pickle.PicklingError:
        return True
    return False


def _needs_extension(value: datetime | time) -> bool:
    zone = value.tzinfo
    if zone is None or zone is UTC:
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


def with_named_zone(value: datetime | time) -> Replacement | None:
    """Like `with_zone`, but only for a zone of the time zone database."""
    return with_zone(value) if _has_named_zone(value) else None


def decode_with_zones(data: Any) -> Any:
    """Decodes data without its declared type. Each extension becomes a `datetime` or a `time`."""
    return msgpack.decode(data, ext_hook=_from_extension)


def decode_if_zoned(data: Any) -> Any:
    """Like `decode_with_zones`, but returns None if the data has no extension, or cannot be decoded without its type."""
    times = []

    def from_extension(code: int, contents: memoryview) -> datetime | time:
        times.append(_from_extension(code, contents))
        return times[-1]

    try:
        plain = msgpack.decode(data, ext_hook=from_extension)
    except TypeError, msgspec.DecodeError:
        return None
    return plain if times else None


def load_zones_of(rows: Collection[bytes]) -> None:
    """Raises `MissingZone` unless this machine has all zones of these encoded rows. It decodes one row for each."""
    if _STORED_ZONE.search(b"".join(rows)) is None:
        return

    row_by_zone = {zone: data for data in rows for zone in _STORED_ZONE.findall(data)}
    for data in set(row_by_zone.values()):
        decode_if_zoned(data)


def _from_extension(code: int, data: memoryview) -> datetime | time:
    if code not in _CLASSES:
        raise ValueError(f"unknown MessagePack extension {code}")
    stored = _decode_extension(data)
    value: datetime | time = _CLASSES[code].fromisoformat(stored.local)
    zone = None if stored.zone is None else _zone(stored.zone)
    if isinstance(value, datetime) and not stored.fold:
        return datetime.combine(value, value.time(), zone)  # several times faster than `replace`
    return value.replace(tzinfo=zone, fold=stored.fold)


@lru_cache(maxsize=4096)  # zoneinfo and dateutil keep only eight unused zones, and read the others from their files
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
        raise MissingZone(
            f"the state uses the time zone {key!r}, which this machine does not have; install or update {package}"
        )
    return zone
