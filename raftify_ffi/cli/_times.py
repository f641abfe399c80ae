"""Reads points in time and periods as people type them. Times are microseconds since 1970, as in the log."""

import math
import re
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo, available_timezones

import click

from .._ffi.durations import to_seconds

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_FORMS: Final = "write it like '2026-12-29 14:05', '2026-12-29 14:05:30 Europe/Berlin', 2026-12-29T13:05Z or '10m ago'"
# `datetime.fromisoformat` accepts few of these forms.
_DATE_AND_TIME: Final = re.compile(
    r"(?:(?P<year>\d{4})[-/](?P<month>\d\d?)[-/](?P<day>\d\d?)(?!\d)|(?P<named>today|yesterday))?"
    r"(?:(?:^|[T_ -])(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?(?: ?(?P<half>[ap]m)\b)?)?"
    r" ?(?P<zone>[a-z+-].*)?",
    re.IGNORECASE,
)
_OFFSET: Final = re.compile(r"(?:UTC|GMT)?([+-])(\d\d?)(?::?(00|15|30|45))?", re.IGNORECASE)
_UNIT_WORD: Final = re.compile(r" ?(?:(s)(?:ec(?:ond)?s?)?|(m)(?:in(?:ute)?s?)?|(h)(?:(?:ou)?rs?)?|(d)(?:ays?)?)\b")
_WEEKS: Final = re.compile(r"(\d+(?:\.\d+)?) ?w(?:(?:ee)?ks?)?(?![a-z])")
_MONTHS: Final = (
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
)
_WEEKDAY: Final = re.compile(r"(?i)^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? ")
#: The dates of `date`, journalctl, nginx and Django. The year follows the day, or ends the text, or is missing.
_NAMED_MONTH: Final = re.compile(
    r"(?i)(?:(\d\d?)[ /-]([a-z]{3,9})\.?|([a-z]{3,9})\.? (\d\d?)(?![\d:]))(?:,?[ /-](\d{4}))?(?:,?[ :](.*?))?(?: (\d{4}))?"
)


class Span(click.types.FloatParamType):
    """A period such as `30d`, `4w` or `12 hours`, in seconds."""

    name = "text"

    def __init__(self, min_seconds: float = 0.001) -> None:
        self._min_seconds = min_seconds

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if not value.strip()[-1:].isalpha():  # `--keep 30` is more likely to mean days than seconds
            self.fail(f"{value!r} has no unit; write a period such as 12h or 30d", param, ctx)
        # `6M` may mean months.
        if value.strip().endswith("M") or not (seconds := _span_seconds(value)) >= self._min_seconds:
            advice = "write it like 10min, 12h, '30 days' or 4w"
            self.fail(f"{value!r} is not a period of at least {self._min_seconds:g} s; {advice}", param, ctx)
        return seconds


def _span_seconds(text: str) -> float:
    text = _WEEKS.sub(lambda weeks: f"{7 * float(weeks[1])}d", " ".join(text.lower().split()))
    return to_seconds(_UNIT_WORD.sub(lambda unit: "".join(unit.groups("")), text))


def span_text(seconds: float) -> str:
    units = ("day", 86_400), ("hour", 3600), ("minute", 60)
    unit, size = next((one for one in units if seconds >= one[1]), ("second", 1))
    return f"{seconds / size:g} {unit}{'s' * (seconds != size)}"


class Time(click.types.IntParamType):
    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            return (parse_time(value, datetime.now(UTC)) - _EPOCH) // _MICROSECOND
        except (ValueError, OverflowError, OSError) as error:
            self.fail(f"{value!r}: {error}", param, ctx)


def utc_text(time_us: int) -> str:
    """Returns a time as one word, which `parse_time` reads back exactly."""
    return (_EPOCH + time_us * _MICROSECOND).isoformat().replace("+00:00", "Z")


def parse_time(text: str, now: datetime) -> datetime:
    """Returns the instant that `text` names, in UTC. A time without a zone is this machine's local time.

    Raises `ValueError` unless it names exactly one instant.
    """
    text = " ".join(text.split())
    if text.lower() == "now":
        return now
    if text.lower().endswith(" ago"):
        duration = re.sub("^an? ", "1 ", text.lower().removesuffix(" ago"))
        if not 0 <= (seconds := _span_seconds(duration)) < math.inf or not duration[-1].isalpha():
            raise ValueError("not a duration; write it like '90s ago', '1h30m ago' or '2 days ago'")
        return now - timedelta(seconds=seconds)
    if unix := re.fullmatch(r"@(\d+)(?:\.(\d+))?", text):
        return _EPOCH + timedelta(seconds=int(unix[1]), microseconds=_microseconds(unix[2]))
    parts = _DATE_AND_TIME.fullmatch(text := _numeric(text, now))
    if parts is None or not any(parts.group("year", "named", "hour")):
        raise ValueError(f"not a time; {_FORMS}")
    zone_name = parts["zone"] or ""
    if zone_name.startswith("-") and not parts["hour"] and " " not in text:
        raise ValueError(f"{zone_name} could be a time or an offset; {_FORMS}")
    zone = _zone(zone_name)
    if parts["year"]:
        day = date(*map(int, parts.group("year", "month", "day")))
    else:
        day = now.astimezone(zone).date() - timedelta(days=(parts["named"] or "").lower() == "yesterday")
    hour, minute, second = (int(number or 0) for number in parts.group("hour", "minute", "second"))
    if parts["half"] and hour <= 12:
        hour = hour % 12 + 12 * (parts["half"].lower() == "pm")
    clock = datetime.combine(day, time(hour, minute, second, _microseconds(parts["fraction"])))
    return _only_instant(clock, zone, zone_name if zone is None else "")


def _numeric(text: str, now: datetime) -> str:
    """Rewrites the words in a time that was pasted from a log or a page."""
    text = _WEEKDAY.sub("", text.strip("[]"))
    for words, plain in [
        (r"(,? at|,| -) ", " "),
        (r"\b([ap])\.m\.?", r"\1m"),
        (r"(?<!\S)(\d\d?) ?([ap]m)\b", r"\1:00 \2"),
        (r"\bnoon\b", "12:00"),
        (r"\bmidnight\b", "0:00"),
    ]:
        text = re.sub(words, plain, text, flags=re.IGNORECASE)
    if (found := _NAMED_MONTH.fullmatch(text)) is None:
        return text
    name, day = (found[2] or found[3]).lower(), int(found[1] or found[4])
    month = next((number for number, month in enumerate(_MONTHS, 1) if month.startswith(name)), None)
    if month is None:
        return text
    today = now.astimezone()
    year = found[5] or found[7] or today.year - ((month, day) > (today.month, today.day))
    return f"{year}-{month}-{day} {found[6] or ''}"


def _microseconds(fraction: str | None) -> int:
    return int((fraction or "")[:6].ljust(6, "0"))


def _zone(name: str) -> tzinfo | None:
    """Returns None for the local zone. An abbreviation such as CST has several meanings, so it must be the local one."""
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if (offset := _OFFSET.fullmatch(name)) and int(offset[2]) < 24:
        return timezone(int(f"{offset[1]}1") * timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0)))
    if not name or name.isalpha():
        return None
    if key := next((key for key in available_timezones() if key.lower() == name.lower()), None):
        return ZoneInfo(key)
    raise ValueError(
        f"{name} is not a known time zone; use an offset such as +01:00, or a name such as Europe/Berlin, which needs "
        "`pip install tzdata` on a machine without a time zone database"
    )


def _only_instant(clock: datetime, zone: tzinfo | None, abbreviation: str) -> datetime:
    """Returns when the clocks of a zone showed this time. Daylight saving time can repeat or skip one."""
    # Unlike `astimezone`, `timestamp` treats `fold` alike for local and other zones.
    stamps = sorted({clock.replace(tzinfo=zone, fold=fold, microsecond=0).timestamp() for fold in (0, 1)})
    guesses = [datetime.fromtimestamp(stamp, UTC).replace(microsecond=clock.microsecond) for stamp in stamps]
    found = [shown for guess in guesses if (shown := guess.astimezone(zone)).replace(tzinfo=None) == clock]
    if not found:
        raise ValueError("the clocks skipped this time when they were set forward; give an offset such as +01:00")
    if abbreviation and not (found := [one for one in found if (one.tzname() or "").lower() == abbreviation.lower()]):
        raise ValueError(
            f"{abbreviation} is not this machine's time zone on that date; use UTC, an offset such as +01:00, or a name "
            "such as Europe/Berlin"
        )
    if len(found) > 1:
        choices = " or ".join(one.isoformat() for one in found)
        raise ValueError(f"this time occurred twice, because the clocks were set back; choose {choices}")
    return found[0].astimezone(UTC)
