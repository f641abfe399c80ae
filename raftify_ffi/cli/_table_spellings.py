"""Reads numbers, dates and times as people, spreadsheets and `psql` write them. It never guesses between two meanings.

The readers raise `InvalidValue`, without quoting the text.
"""

import re
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Final, NamedTuple

from .._values.json.json_text import InvalidValue
from ._table_input import Input

#: Python converts no longer ints.
_MAX_DIGITS: Final = 4000
_GROUP_SEPARATORS: Final = " '\u2019\u00a0\u202f"
_OTHER_MARK: Final = {".": ",", ",": "."}
#: A number, by its decimal mark.
_NUMBERS: Final = {
    mark: re.compile(
        rf"[+-]?(?=[{mark}]?\d)(\d*|[1-9]\d{{0,2}}([{other}{_GROUP_SEPARATORS}]\d{{3}})+)([{mark}]\d*)?([eE][+-]?\d{{1,9}})?",
        re.ASCII,
    )
    for mark, other in _OTHER_MARK.items()
}
_TO_PLAIN_NUMBER: Final = {
    mark: str.maketrans(mark, ".", other + _GROUP_SEPARATORS) for mark, other in _OTHER_MARK.items()
}

_NUMERIC_DATE: Final = re.compile(r"(\d{1,4})([./-]) ?(\d{1,2})\2 ?(\d{1,4})\.?", re.ASCII)
_DATES_WITH_NAMES: Final = [
    f"{weekday}{day_and_month} %Y"
    for weekday in ("", "%a ", "%A ")
    for day_and_month in ("%d %b", "%d %B", "%b %d", "%B %d")
]
_TIME: Final = re.compile(
    r"(?<![\d:])(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:[.,]\d+)?)?) ?(?P<half>[ap]m)? ?"
    r"(?P<utc>z|utc|gmt)?(?P<offset>[+-]\d\d(?::?\d\d)?)?\Z",
    re.ASCII | re.IGNORECASE,
)
_INTERVAL: Final = re.compile(r"(?:([+-]?\d+) days?,? ?)?(?:([+-]?)(\d+):(\d\d):(\d\d(?:\.\d+)?))?", re.ASCII)


class _Doubt(NamedTuple):
    number: int
    column: str
    text: str


class Numbers:
    """Reads the numbers of one file. `1,234` and `1.234` depend on its decimal mark, which `finish` verifies."""

    def __init__(self, source: Input, mark: str | None, *, expects_point: bool) -> None:
        """`expects_point` is for a file in which a point needs no evidence."""
        self._source = source
        self._marks = [mark] if mark else [".", ","]
        self._expects_point = expects_point
        #: The marks with which alone a number has made sense.
        self._evident_marks: set[str] = set()
        #: The first number with two meanings, by its separator.
        self._doubts: dict[str, _Doubt] = {}

    def read(self, column: str, text: str) -> Decimal:
        text = text.replace("\u2212", "-")
        marks = [mark for mark in self._marks if len(text) <= _MAX_DIGITS and _NUMBERS[mark].fullmatch(text)]
        if not marks:
            raise InvalidValue("expected a number in plain digits, without a unit")

        separator = "," if "," in text else "." if "." in text else None
        if len(marks) == 1:
            self._evident_marks.update(marks)
        elif separator is not None and separator not in self._doubts:
            self._doubts[separator] = _Doubt(self._source.number, column, text)
        return Decimal(text.translate(_TO_PLAIN_NUMBER[marks[0]]))

    def read_int(self, column: str, text: str) -> int:
        if text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS:
            return int(text)

        self._expects_point &= "." not in text  # 1.000 is an unusual way to write 1
        number = self.read(column, text)
        if "e" in text.lower():
            raise InvalidValue("a number with an exponent may have been rounded; write all its digits")
        if number != int(number):
            raise InvalidValue("expected a whole number; if it has a thousands separator, pass --decimal")
        return int(number)

    def finish(self) -> None:
        """Raises unless a point was the right guess for each number with two meanings."""
        for separator, doubt in self._doubts.items():
            is_usual = separator == "." and self._expects_point and not self._evident_marks
            if not (is_usual or self._evident_marks == {"."}):
                raise self._source.error(
                    f"column {doubt.column}: {doubt.text} is ambiguous, because {separator!r} may separate decimals or "
                    "thousands; pass `--decimal .` or `--decimal ,`",
                    doubt.number,
                )


def read_date(text: str, order: str | None) -> date:
    """`order` is "dmy" or "mdy". It also takes a midnight, as spreadsheets write it."""
    moment = read_datetime(text, order)
    if moment.time() != time():
        raise InvalidValue("expected a date without a time")
    return moment.date()


def read_datetime(text: str, order: str | None) -> datetime:
    with suppress(ValueError):
        return datetime.fromisoformat(text)

    text = " ".join(text.split())
    clock = _TIME.search(text)
    day = _date(text[: clock.start()].rstrip(" ,T") if clock else text, order)
    try:
        return datetime.fromisoformat(f"{day}T{_iso_time(clock) if clock else '00:00'}")
    except ValueError:
        raise InvalidValue("there is no such time") from None


def _date(text: str, order: str | None) -> date:
    if found := _NUMERIC_DATE.fullmatch(text):
        return _numeric_date(found[1], found[3], found[4], order)

    words = re.sub(r"[\s,./-]+", " ", text)
    for pattern in _DATES_WITH_NAMES:
        with suppress(ValueError):
            return date.strptime(words, pattern)
    raise InvalidValue("expected a date such as 2027-01-31 or 2027-01-31 09:30:00+01:00")


def _numeric_date(first: str, second: str, third: str, order: str | None) -> date:
    if len(first) == 4:
        meanings = [(first, second, third)]
    elif len(third) == 4:
        by_order = {"dmy": (third, second, first), "mdy": (third, first, second)}
        meanings = [by_order[order]] if order else list(by_order.values())
    else:
        raise InvalidValue("the year is ambiguous; write it with four digits")

    dates = set()
    for year, month, day in meanings:
        with suppress(ValueError):
            dates.add(date(int(year), int(month), int(day)))
    if len(dates) > 1:
        raise InvalidValue("the day and the month are ambiguous; pass `--date-order dmy` or `--date-order mdy`")
    if not dates:
        raise InvalidValue("there is no such date")
    return dates.pop()


def read_time(text: str) -> time:
    clock = _TIME.fullmatch(" ".join(text.split()))
    try:
        return time.fromisoformat(_iso_time(clock) if clock else "")
    except ValueError:
        raise InvalidValue("expected a time such as 09:30:00") from None


def _iso_time(clock: re.Match[str]) -> str:
    hour = int(clock["hour"])
    if clock["half"]:
        if not 1 <= hour <= 12:
            raise ValueError
        hour = hour % 12 + (12 if clock["half"].lower() == "pm" else 0)
    return f"{hour:02}{clock['rest']}{clock['offset'] or ('Z' if clock['utc'] else '')}"


def read_interval(text: str) -> timedelta:
    """Reads `1 day 02:03:04`. A month has no fixed length."""
    if found := _INTERVAL.fullmatch(text):
        days, sign, hours, minutes, seconds = found.groups(default="0")
        with suppress(ValueError, OverflowError):
            clock = timedelta(hours=int(hours), minutes=int(minutes), seconds=float(seconds))
            return timedelta(days=int(days)) + (-clock if sign == "-" else clock)
    raise InvalidValue('expected a duration in days and hours, such as "1 day 02:03:04" or P1DT2H')
