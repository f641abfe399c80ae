"""The one parser for durations, which arguments, settings, URLs and the command line share."""

import math
import re
from datetime import timedelta
from typing import Final

from .._util.numpy_numbers import without_numpy

#: A number of seconds, a `timedelta`, or a string such as `"500ms"` or `"1h30m"`.
Duration = float | str | timedelta

#: Describes the accepted forms, for error messages.
DURATION_FORMS: Final = "a number of seconds, a timedelta, or a string such as '500ms', '90s', '1h30m' or '1d'"

_MS_PER_UNIT: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_UNITS: Final = tuple(_MS_PER_UNIT)
_PART: Final = re.compile(r"([\d_.]+(?:[eE][+-]?\d+)?)(ms|s|m|h|d)")


def to_seconds(duration: object) -> float:
    """Converts a duration to seconds, or returns NaN if the value is not a duration.

    The result may be negative or infinite. Callers check the range, which also rejects NaN.
    """
    duration = without_numpy(duration)
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, (int, float)) and not isinstance(duration, bool):
        try:
            return float(duration)
        except OverflowError:
            return math.inf if duration > 0 else -math.inf
    if isinstance(duration, str) and (words := duration.split()):
        try:
            return math.nan if _lacks_unit(words) else sum(map(_word_seconds, words))
        except ValueError:
            pass
    return math.nan


def _lacks_unit(words: list[str]) -> bool:
    """Returns whether a plain number does not clearly mean seconds. It does on its own, and in `"1m 30"`."""
    *before, last = words
    if not all(word.endswith(_UNITS) for word in before):
        return True
    return bool(before) and not last.endswith(_UNITS) and not (before[-1].endswith("m") and 0 <= float(last) < 60)


def _word_seconds(word: str) -> float:
    """Converts a plain number, or numbers that each have a unit. A sign applies to the whole word."""
    if not word.endswith(_UNITS):
        return float(word)
    total, at = 0.0, int(word[0] in "+-")
    while at < len(word):
        if (part := _PART.match(word, at)) is None:
            raise ValueError(word)
        number, unit = float(part[1]), _MS_PER_UNIT[part[2]]
        total += number / 1000 if unit == 1 else number * (unit // 1000)
        at = part.end()
    return -total if word[0] == "-" else total
