"""Parses a cron expression, such as `30 3 * * mon`, into the numbers that are stored in the log."""

from itertools import groupby
from typing import Final, NamedTuple

from ..._errors import InvalidArgument
from .schedule import Times, next_time


class _Field(NamedTuple):
    name: str
    first: int
    last: int
    #: The names of the field's values, starting at `first`.
    names: tuple[str, ...] = ()


_MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_WEEKDAYS: Final = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
_FIELDS: Final = (
    _Field("minute", 0, 59),
    _Field("hour", 0, 23),
    _Field("day of the month", 1, 31),
    _Field("month", 1, 12, _MONTHS),
    _Field("day of the week", 0, 7, _WEEKDAYS),
)
_SHORTHANDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


def times_of(text: str) -> Times:
    """Parses a cron expression. Raises `InvalidArgument` if it is invalid or would never fire."""
    if not isinstance(text, str):
        raise InvalidArgument(
            f"cron {text!r}: the schedule must be a string, such as '30 3 * * *' for every day at 3:30 UTC"
        )
    words = _SHORTHANDS.get(text.strip().lower(), text).split()
    if len(words) != len(_FIELDS):
        raise InvalidArgument(
            f"cron {text!r}: expected five fields ({', '.join(field.name for field in _FIELDS)}); "
            "for example, '30 3 * * *' is every day at 3:30 UTC"
        )
    try:
        minutes, hours, days, months, weekdays = (_numbers(field, word) for field, word in zip(_FIELDS, words))
    except ValueError as error:
        raise InvalidArgument(f"cron {text!r}: {error}") from None
    # As in cron, `0 0 13 * fri` means every 13th and every Friday, and `*` is no restriction.
    either = not words[2].startswith("*") and not words[4].startswith("*")
    times = Times(minutes, hours, days, months, tuple(sorted({day % 7 for day in weekdays})), either)
    if next_time(times, 0.0) is None:
        raise InvalidArgument(f"cron {text!r}: no date matches this schedule")
    return times


def text_of_times(times: Times) -> str:
    """Returns a cron expression for a schedule."""
    # `either` is true exactly if neither day field starts with `*`.
    stars = True, True, not times.either, True, not times.either
    return " ".join(_word(field, numbers, star) for field, numbers, star in zip(_FIELDS, times[:5], stars))


def _word(field: _Field, numbers: tuple[int, ...], may_use_star: bool) -> str:
    last = 6 if field is _FIELDS[-1] else field.last
    step = numbers[1] - numbers[0] if len(numbers) > 1 else 0
    if may_use_star and step and numbers == tuple(range(field.first, last + 1, step)):
        return "*" if step == 1 else f"*/{step}"
    runs = ([number for _, number in run] for _, run in groupby(enumerate(numbers), lambda one: one[1] - one[0]))
    return ",".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)


def _numbers(field: _Field, word: str) -> tuple[int, ...]:
    found: set[int] = set()
    for part in word.split(","):
        span, slash, step = part.partition("/")
        if slash and not (_is_number(step) and int(step)):
            raise ValueError(f"{part!r}: the step after / must be an integer of at least 1")
        first, dash, last = span.partition("-")
        if span == "*":
            begin, end = field.first, field.last
        else:
            begin = _number(field, first)
            end = _number(field, last) if dash else field.last if slash else begin
            if end == 0 and field is _FIELDS[-1] and begin:
                end = 7  # `fri-sun`
        if end < begin:
            raise ValueError(f"{part!r}: the range must be ascending, but {last} comes before {first}")
        found.update(range(begin, end + 1, int(step) if slash else 1))
    return tuple(sorted(found))


def _is_number(word: str) -> bool:
    return word.isascii() and word.isdigit() and len(word) < 5


def _number(field: _Field, word: str) -> int:
    if (name := word.lower()) in field.names:
        return field.first + field.names.index(name)
    if _is_number(word) and field.first <= int(word) <= field.last:
        return int(word)
    names = f", or {field.names[0]} to {field.names[-1]}" if field.names else ""
    raise ValueError(f"the {field.name} must be {field.first} to {field.last}{names}, not {word!r}")
