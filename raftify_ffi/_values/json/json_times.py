"""Writes a stored `datetime` or `time` as text, and reads it back.

The text is RFC 3339. A named zone follows in brackets, as in RFC 9557, and so does whatever else Python tells apart:

    2027-10-31T02:30:00+01:00[Europe/Paris][fold=1]
    2027-01-04T09:00:00+01:00[Europe/Paris][pytz=3600,0,CET]
    2027-01-04T09:00:00[Europe/Paris][dateutil]
    09:00:00+09:00[name=JST]
"""

import re
from datetime import datetime, time, timedelta, timezone
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote, unquote
from zoneinfo import ZoneInfo

import msgspec
from msgspec import msgpack

from ..._util.canonical import ordered
from .json_text import InvalidValue, quoted
from .untyped import Extension

#: The extension type of each class (docs/internals/objects-format.md, "States").
EXTENSION_CODES: Final[dict[Any, int]] = {datetime: 1, time: 2}
_CLASSES: Final = {code: cls for cls, code in EXTENSION_CODES.items()}
_EXAMPLES: Final[dict[Any, str]] = {
    datetime: "2027-01-31T09:30:00Z or 2027-01-31T09:30:00[Europe/Paris]",
    time: "09:30:00",
}
_MICROSECOND: Final = timedelta(microseconds=1)

_TEXT: Final = re.compile(
    r"""
    (?P<local>[^\[]*?\d:\d\d:\d\d(?:\.\d+)?)
    (?P<offset>[Zz]|[+-]\d\d:\d\d(?::\d\d(?:\.\d{6})?)?)?
    (?:
        \[name=(?P<name>[^\]]*)\]
        | \[(?P<key>[^\]=]+)\] (?: \[(?P<dateutil>dateutil)\] | \[pytz=(?P<period>-?\d{1,5},-?\d{1,5},[\w+-]*)\] )?
    )?
    (?P<fold>\[fold=1\])?
    """,
    re.VERBOSE | re.ASCII,
)


# ---- writing ---------------------------------------------------------------------------------------------------------


def timestamp_text(value: datetime) -> str:
    """The value must be in UTC."""
    return value.isoformat().removesuffix("+00:00") + "Z"


def zoned_text(extension: Extension) -> str:
    text, fold, zone = msgpack.decode(extension.data)
    local = _CLASSES[extension.code].fromisoformat(text).replace(fold=fold)

    offset, suffix = None, ""
    if isinstance(zone, list):
        offset, suffix = zone[0] * _MICROSECOND, f"[name={quote(zone[1])}]"
    elif isinstance(zone, str):
        offset, suffix = local.replace(tzinfo=_zone_if_any(zone)).utcoffset(), f"[{zone}]"
    elif zone is not None and zone["period"] is not None:
        period = ",".join(map(str, zone["period"]))
        offset, suffix = timedelta(seconds=zone["period"][0]), f"[{zone['key']}][pytz={period}]"
    elif zone is not None:  # dateutil's offset may differ from that of zoneinfo
        suffix = f"[{zone['key']}][dateutil]"

    if offset is not None:
        text = local.replace(tzinfo=timezone(offset)).isoformat()
    return f"{text}{suffix}{'[fold=1]' * fold}"


@lru_cache(maxsize=1024)
def _zone_if_any(key: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(key)
    except KeyError, ValueError, OSError:
        return None


# ---- reading ---------------------------------------------------------------------------------------------------------


def stored_time(cls: Any, text: str) -> Any:
    """Returns what MessagePack's encoder takes for a `datetime` or a `time`. Raises `InvalidValue`."""
    try:
        if "[" not in text:
            return ordered(msgspec.convert(text, cls), offsets=True)
        if found := _TEXT.fullmatch(text):
            return _extension(cls, found)
    except InvalidValue:
        raise
    except ValueError, msgspec.ValidationError:
        pass
    raise InvalidValue(f"expected a {cls.__name__} such as {_EXAMPLES[cls]}, got {quoted(text)}")


def _extension(cls: Any, found: re.Match[str]) -> msgpack.Ext:
    local = msgspec.convert(found["local"], cls).replace(fold=int(found["fold"] is not None))
    offset = _offset(found["offset"])
    key = found["key"]

    zone: Any = key
    if key is None:
        zone = _fixed_zone(offset, found["name"])
    elif (known := _zone_if_any(key)) is None:
        raise InvalidValue(f"this machine has no time zone {quoted(key)}; check its spelling, or install tzdata")
    elif found["period"] is not None:
        seconds, dst_seconds, name = found["period"].split(",")
        zone = {"library": "pytz", "key": key, "period": [int(seconds), int(dst_seconds), name]}
        _check_offset(found, offset, timedelta(seconds=int(seconds)))
    else:
        if offset is not None and local.replace(tzinfo=known).utcoffset() != offset:
            local = local.replace(fold=1)  # the offset may select the second of two equal local times
        _check_offset(found, offset, local.replace(tzinfo=known).utcoffset())
        if found["dateutil"]:
            zone = {"library": "dateutil", "key": key, "period": None}

    return msgpack.Ext(EXTENSION_CODES[cls], msgpack.encode([local.isoformat(), local.fold, zone]))


def _offset(text: str | None) -> timedelta | None:
    if text is None:
        return None
    return timedelta(0) if text in "Zz" else time.fromisoformat(f"00:00:00{text}").utcoffset()


def _fixed_zone(offset: timedelta | None, name: str | None) -> list[Any] | None:
    if offset is None and name is not None:
        raise ValueError("a name needs an offset")
    if offset is None:
        return None
    return [offset // _MICROSECOND, timezone(offset).tzname(None) if name is None else unquote(name)]


def _check_offset(found: re.Match[str], given: timedelta | None, actual: timedelta | None) -> None:
    if given is not None and given != actual:
        raise InvalidValue(
            f"{found['key']} does not have the offset {found['offset']} at {found['local']}; remove the offset or the zone"
        )
