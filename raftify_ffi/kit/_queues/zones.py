"""Time zones for cron schedules, as the log stores them. This module is part of the state machine.

Time zone databases differ between machines, so only the client that sets a timer reads one (`zone_lookup.py`). It sends
the zone's UTC offsets up to `END_YEAR`. A later year uses the offsets of the last earlier year with the same calendar,
which is exact for rules such as "the last Sunday in March". A timer therefore never runs out of offsets.
"""

import calendar
import math
from bisect import bisect_right
from datetime import UTC, datetime
from itertools import pairwise
from operator import itemgetter
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from .schedule import SEARCH_DAYS, Times, next_time

#: The first year that a table does not cover. Some zones list irregular changes until 2087, and each of the 14
#: calendars occurs again in the years from then until this one.
END_YEAR: Final = 2130
_DAY_S: Final = 86_400
_HOURS_PER_DAY: Final = 24
#: No change of the offset is as large as this.
_MAX_SHIFT_S: Final = 2 * _DAY_S

#: Seconds east of UTC.
Offset = Annotated[int, Meta(gt=-_DAY_S, lt=_DAY_S)]


class Zone(NamedTuple):
    """The UTC offsets of a time zone."""

    name: Annotated[str, Meta(max_length=256)]
    #: The offset before the first change.
    offset: Offset
    #: The Unix time of each change, in ascending order, and the offset from then on.
    changes: Annotated[tuple[tuple[int, Offset], ...], Meta(max_length=2000)]


class _Period(NamedTuple):
    """A span of Unix time with one offset."""

    start: float
    end: float
    offset: int
    #: The offset just before `start`.
    before: int


def next_time_in(zone: Zone, times: Times, after: float) -> float | None:
    """Returns the first firing after `after` as a Unix timestamp, or None if there is none.

    A schedule that matches every hour fires whenever the local clock shows a matching time. Any other fires once for
    each matching local time: at its first occurrence if it is repeated, and at the change if it is skipped.
    """
    fires_once = len(times.hours) < _HOURS_PER_DAY
    at, is_inclusive = after, False
    while at < after + SEARCH_DAYS * _DAY_S:
        start, end, offset, before = _period_at(zone, at)
        # The last local time that needs no more firing.
        covered = at + offset - is_inclusive
        if fires_once:
            shown = start + before - 1
            covered = shown if is_inclusive and at == start else max(covered, shown)
        local = next_time(times, covered)
        if local is None:
            return None
        if local - offset < end:
            return max(local - offset, start)
        # Skip the periods before the match, unless the next one may repeat local times that were not searched.
        at, is_inclusive = end if end - at < _MAX_SHIFT_S else max(end, local - _MAX_SHIFT_S), True
    return None


def is_plausible(zone: Zone) -> bool:
    """Returns whether the changes are at least two days apart. Each closer one would cost `next_time_in` a search."""
    return all(later - earlier >= _MAX_SHIFT_S for (earlier, _), (later, _) in pairwise(zone.changes))


def start_of(year: int) -> float:
    return datetime(year, 1, 1, tzinfo=UTC).timestamp()


def _period_at(zone: Zone, at: float) -> _Period:
    year = datetime.fromtimestamp(at, UTC).year
    if year < END_YEAR:
        return _listed_period(zone, at, -math.inf, start_of(END_YEAR))
    like = next(one for one in range(END_YEAR - 1, 0, -1) if _calendar_of(one) == _calendar_of(year))
    shift = start_of(year) - start_of(like)
    start, end, offset, before = _listed_period(zone, at - shift, start_of(like), start_of(like + 1))
    return _Period(start + shift, end + shift, offset, before)


def _listed_period(zone: Zone, at: float, earliest: float, latest: float) -> _Period:
    changes = zone.changes
    index = bisect_right(changes, at, key=itemgetter(0))
    start, offset = changes[index - 1] if index else (-math.inf, zone.offset)
    end = min(changes[index][0], latest) if index < len(changes) else latest
    if start < earliest or not index:
        return _Period(earliest, end, offset, offset)
    return _Period(start, end, offset, changes[index - 2][1] if index > 1 else zone.offset)


def _calendar_of(year: int) -> tuple[int, bool]:
    return calendar.weekday(year, 1, 1), calendar.isleap(year)
