"""Cron schedules: `Times` describes when a timer fires, and `next_time` finds the next occurrence.

The client that sets a timer parses the cron expression (`cron.py`). The log stores the numbers of each field, so the
syntax can grow without changing how old logs replay. This module is part of the state machine, and must give the same
results in every release. `zones.py` adds time zones.
"""

from datetime import UTC, datetime, timedelta
from typing import Annotated, Final, NamedTuple

from msgspec import Meta

from ..._formats import LONG_CRON_SEARCH_FORMAT

#: How many days `next_time` searches. 29 February on a given weekday can be 40 years away.
SEARCH_DAYS: Final = 15_000
#: How many days it searches in library format 1, which therefore misses such dates.
_SEARCH_DAYS_FORMAT_1: Final = 3000

Minute = Annotated[int, Meta(ge=0, le=59)]
Hour = Annotated[int, Meta(ge=0, le=23)]
Day = Annotated[int, Meta(ge=1, le=31)]
Month = Annotated[int, Meta(ge=1, le=12)]
#: From 0 (Sunday) to 6.
Weekday = Annotated[int, Meta(ge=0, le=6)]


class Times(NamedTuple):
    """A cron schedule. It matches every minute whose fields are all among these values."""

    minutes: tuple[Minute, ...]
    hours: tuple[Hour, ...]
    days: tuple[Day, ...]
    months: tuple[Month, ...]
    weekdays: tuple[Weekday, ...]
    #: Whether a match of either the day of the month or the weekday is enough.
    either: bool


def in_order(times: Times) -> Times:
    """Returns the schedule with each field sorted and deduplicated, as `next_time` requires."""
    minutes, hours, days, months, weekdays = (tuple(sorted(set(numbers))) for numbers in times[:5])
    return Times(minutes, hours, days, months, weekdays, times.either)


def next_time(times: Times, after: float, format: int = LONG_CRON_SEARCH_FORMAT) -> float | None:
    """Returns the first occurrence after `after` as a Unix timestamp, or None if there is none. A command must pass its
    library format."""
    start = datetime.fromtimestamp((int(after) // 60 + 1) * 60, UTC)
    for more in range(SEARCH_DAYS if format >= LONG_CRON_SEARCH_FORMAT else _SEARCH_DAYS_FORMAT_1):
        day = start.date() + timedelta(days=more)
        if day.month not in times.months or not _has_day(times, day.day, day.isoweekday() % 7):
            continue
        for hour in times.hours:
            for minute in times.minutes:
                found = datetime(day.year, day.month, day.day, hour, minute, tzinfo=UTC)
                if found >= start:
                    return found.timestamp()
    return None


def _has_day(times: Times, day: int, weekday: int) -> bool:
    has = day in times.days, weekday in times.weekdays
    return any(has) if times.either else all(has)
