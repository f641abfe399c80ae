"""Stores the time zones of `datetime` and `time` values in snapshots, in the rows of tables, and in calls.

The ordinary encoding keeps only a UTC offset in whole minutes. A value that has more is written as a MessagePack
extension. Otherwise a restarted node would compute other times than the rest, for example across a daylight saving change.
"""

import os
import pickle
import re
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
from msgspec import msgpack

from ..._util.canonical import Replacement, ReplaceTime, encode, ordered
from ..._util.models import is_pydantic_zone

#: The extension type of each class.
_CODES: Final[dict[Any, int]] = {datetime: 1, time: 2}
_CLASSES: Final = {code: cls for cls, code in _CODES.items()}
_MINUTE: Final = timedelta(minutes=1)
_MICROSECOND: Final = timedelta(microseconds=1)
#: The keys that a call may name. The libraries would also take a path, or the local zone.
_DATABASE_KEY: Final = re.compile(r"(?!localtime$)[\w+-]{1,32}(/[\w+-]{1,32}){0,3}", re.ASCII)


class MissingZone(ValueError):
    """This machine lacks a zone."""

    def __init__(self, key: str, package: str) -> None:
        super().__init__(key, package)
        self.key = key
        self.package = package

    def __str__(self) -> str:
        problem = f"the state uses the time zone {self.key!r}, which this machine does not have"
        return f"{problem}; install or update {self.package}"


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
    #: Only in a result: the UTC offset in microseconds, for a caller that lacks the zone or has other rules for it.
    offset: int | None = None


class TimeForm(NamedTuple):
    """How to write the times that the ordinary encoding would change."""

    applies_to: Callable[[datetime | time], bool]
    #: Returns the extension of a time to which the form applies. Without it, such a time is written as well as possible.
    replace: ReplaceTime | None

    def is_needed(self, groups: Iterable[tuple[type, list[Any]]]) -> bool:
        """Whether the `contents` of a value have such a time."""
        return any(kind in _CODES and any(map(self.applies_to, found)) for kind, found in groups)


_decode_extension: Final = msgpack.Decoder(_Zoned).decode

_SHORT_STRING: Final = b"|".join(b"%c.{%d}" % (0xA0 + length, length) for length in range(1, 32))
#: Finds the library and the key in an encoded `_Zoned`. It can also match within other values.
_STORED_ZONE: Final = re.compile(
    rb"\x93[\xa8-\xba][0-9T:.-]{8,26}[\x00\x01]((?:\x83\xa7library.[a-z]+\xa3key)?(?:%b|\xd9.{33}))" % _SHORT_STRING,
    re.DOTALL,
)


def _is_kept_exactly(value: datetime | time) -> bool:
    """The name of pydantic's zone only repeats its offset."""
    zone = value.tzinfo
    if is_pydantic_zone(zone):
        return bool(value.fold) or _lacks_plain_offset(value)
    return _needs_extension(value) and not (isinstance(zone, ZoneInfo) and _is_from_file(zone))


def _lacks_plain_offset(value: datetime | time) -> bool:
    """Whether the value has a zone, but no UTC offset in whole minutes."""
    if value.tzinfo is None:
        return False
    offset = value.utcoffset()
    return offset is None or bool(offset % _MINUTE)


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
    return _extension(value) if _needs_extension(value) else None


def _extension(value: datetime | time, reported_offset: timedelta | None = None) -> Replacement:
    zone: str | _LibraryZone | tuple[int, str] | None = _named(value.tzinfo)
    if zone is None and (offset := value.utcoffset()) is not None:
        zone = offset // _MICROSECOND, value.tzname() or timezone(offset).tzname(None)
    stored = [
        value.replace(tzinfo=None).isoformat(),
        value.fold,
        zone,
    ]  # as `_Zoned`, which would write a missing offset
    if reported_offset is not None:
        stored.append(reported_offset // _MICROSECOND)
    return Replacement(msgpack.Ext(_CODES[type(value)], msgpack.encode(stored)))


#: The form of snapshots.
ALL_ZONES: Final = TimeForm(_needs_extension, with_zone)
#: The form of rows in library format 9, which keep only the zones of the time zone database.
NAMED_ZONES: Final = TimeForm(_has_named_zone, lambda value: _extension(value) if _has_named_zone(value) else None)
#: The form of later rows, and of arguments.
EXACT_TIMES: Final = TimeForm(_is_kept_exactly, lambda value: _extension(value) if _is_kept_exactly(value) else None)
#: The form of results, for a caller that asks for zones.
REPORTED_TIMES: Final = TimeForm(
    _is_kept_exactly, lambda value: _extension(value, value.utcoffset()) if _is_kept_exactly(value) else None
)
#: For any other caller. A `datetime` that lacks a plain offset is sent in UTC, and a `time` in a named zone as naive.
PLAIN_OFFSETS: Final = TimeForm(_lacks_plain_offset, None)


def encode_with_offsets(plain: Any) -> bytes:
    """Returns the ordinary encoding of a result of `decode_with_zones`."""
    return encode(ordered(plain, offsets=True))


def decode_with_zones(data: Any) -> Any:
    """Decodes data without its declared type. Each extension becomes a `datetime` or a `time`."""
    return msgpack.decode(data, ext_hook=_from_extension)


def decode_if_zoned(data: Any, *, is_trusted: bool = True) -> Any:
    """Like `decode_with_zones`, but returns None if the data has no extension, or cannot be decoded without its type."""
    times = []

    def from_extension(code: int, contents: memoryview) -> datetime | time:
        times.append(_from_extension(code, contents, is_trusted))
        return times[-1]

    try:
        plain = msgpack.decode(data, ext_hook=from_extension)
    except TypeError, OverflowError, msgspec.DecodeError:
        return None
    return plain if times else None


def extension_as_text(code: int, contents: memoryview) -> str:
    """An `ext_hook` for a reader without types. It returns ISO 8601, with the zone's UTC offset."""
    return _from_extension(code, contents, is_trusted=False).isoformat()


def without_zones(data: Any) -> Any:
    """Returns data from a caller with UTC offsets in place of its extensions."""
    plain = decode_if_zoned(data, is_trusted=False)
    return data if plain is None else encode_with_offsets(plain)


def load_zones_of(rows: Collection[bytes]) -> None:
    """Raises `MissingZone` unless this machine has all zones of these encoded rows. It decodes one row for each."""
    if _STORED_ZONE.search(b"".join(rows)) is None:
        return

    row_by_zone = {zone: data for data in rows for zone in _STORED_ZONE.findall(data)}
    for data in set(row_by_zone.values()):
        decode_if_zoned(data)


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
        raise MissingZone(key, package)
    return zone


def _zone_of_call(stored: str | _LibraryZone | tuple[int, str]) -> tzinfo:
    """Like `_zone`, but raises `ValueError` for whatever is not a zone of the time zone database."""
    if isinstance(stored, tuple):
        return _zone(stored)

    key = stored if isinstance(stored, str) else stored.key
    if _DATABASE_KEY.fullmatch(key):
        with suppress(AttributeError, IsADirectoryError):  # pytz has no periods for a fixed zone
            zone = _zone(stored)
            if _named(zone) is not None:
                return zone
    raise ValueError(
        f"{key!r:.100} is not in the time zone database; use a key such as 'Europe/Paris', or a UTC offset"
    )


def _from_extension(code: int, data: memoryview, is_trusted: bool = True) -> datetime | time:
    if code not in _CLASSES:
        raise ValueError(f"unknown MessagePack extension {code}")
    stored = _decode_extension(data)
    local: datetime | time = _CLASSES[code].fromisoformat(stored.local)
    if stored.zone is None:
        return _in_zone(local, None, stored.fold)
    if not is_trusted:  # all nodes must agree on an argument, so it has no fallback
        return _in_zone(local, _zone_of_call(stored.zone), stored.fold)
    if stored.offset is None:
        return _in_zone(local, _zone(stored.zone), stored.fold)

    offset = stored.offset * _MICROSECOND
    with suppress(MissingZone):
        value = _in_zone(local, _zone(stored.zone), stored.fold)
        if value.utcoffset() == offset:
            return value
    return _in_zone(local, timezone(offset), stored.fold)


def _in_zone(local: datetime | time, zone: tzinfo | None, fold: int) -> datetime | time:
    if isinstance(local, datetime) and not fold:
        return datetime.combine(local, local.time(), zone)  # several times faster than `replace`
    return local.replace(tzinfo=zone, fold=fold)
