"""Reads the UTC offsets of a time zone on the client, for the log (`zones.py`)."""

import functools
from datetime import UTC, datetime, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from ..._errors import InvalidArgument
from .zones import END_YEAR, Zone, start_of

#: Tables start in a fixed year, so that setting a timer again sends the same one.
_FIRST_YEAR: Final = 2020
#: `tzinfo` cannot list its changes, so they are found by sampling. No zone changes twice within this time.
_SAMPLE_INTERVAL_S: Final = 3 * 86_400
_MAX_NAME_CHARS: Final = 256


def zone_of(tz: str | tzinfo | None) -> Zone | None:
    """Returns the offsets of a zone, or None for UTC. Raises `InvalidArgument` for an unknown zone."""
    if tz is None or tz is UTC or (isinstance(tz, (str, ZoneInfo)) and str(tz) == "UTC"):
        return None
    if isinstance(tz, str):
        name = tz
        try:
            tz = ZoneInfo(name)
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise InvalidArgument(
                f"tz={name[:_MAX_NAME_CHARS]!r}: unknown time zone; use a case-sensitive IANA name such as "
                "'Europe/Berlin', and run `pip install tzdata` if this machine has no time zone database"
            ) from None
    if not isinstance(tz, tzinfo):
        raise InvalidArgument(f"tz={tz!r}: expected a name such as 'Europe/Berlin', or a tzinfo such as a ZoneInfo")
    return _cached(tz) if isinstance(tz, ZoneInfo) else _sampled(tz)


def _sampled(tz: tzinfo) -> Zone:
    def offset_at(moment: int) -> int:
        offset = datetime.fromtimestamp(moment, tz).utcoffset()
        assert offset is not None  # `fromtimestamp` has raised
        return int(offset.total_seconds())

    known = int(start_of(_FIRST_YEAR))
    first = offset = offset_at(known)
    changes = []
    for sample in range(known, int(start_of(END_YEAR)) + _SAMPLE_INTERVAL_S, _SAMPLE_INTERVAL_S):
        while offset_at(sample) != offset:
            changed = sample
            while changed - known > 1:
                middle = (known + changed) // 2
                known, changed = (middle, changed) if offset_at(middle) == offset else (known, middle)
            known, offset = changed, offset_at(changed)
            changes.append((changed, offset))
        known = sample
    return Zone(_name_of(tz), first, tuple(changes))


def _name_of(tz: tzinfo) -> str:
    name = str(tz)
    # A default repr has an address, which would make the same timer differ between processes.
    return type(tz).__name__ if " at 0x" in name else name[:_MAX_NAME_CHARS]


_cached: Final = functools.lru_cache(maxsize=64)(_sampled)
