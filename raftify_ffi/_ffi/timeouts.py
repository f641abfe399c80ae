"""Converts the `timeout=` argument that every call accepts. The library enforces the deadlines.

A timeout is a duration, or None for no limit. If omitted, the default for that kind of call applies.
"""

import enum
import math
import time
from typing import Final

from .._errors import InvalidArgument
from .durations import DURATION_FORMS, Duration, to_seconds


class Default(enum.Enum):
    """The type of `DEFAULT`."""

    DEFAULT = "default"

    def __repr__(self) -> str:
        return "DEFAULT"


#: Selects the configured timeout for this kind of call.
DEFAULT: Final = Default.DEFAULT

Timeout = Duration | None | Default

_NONE_MS: Final = -1
#: The value of `DEFAULT` in the C ABI.
DEFAULT_MS: Final = -2


def milliseconds(timeout: Timeout) -> int:
    """Converts a timeout to milliseconds for the C ABI. Raises `InvalidArgument` if it is invalid.

    Rounds up, so that a deadline is never earlier than requested.
    """
    if timeout is DEFAULT:
        return DEFAULT_MS
    if timeout is None:
        return _NONE_MS
    limit = timeout if type(timeout) is float else to_seconds(timeout)
    if not limit >= 0:
        raise InvalidArgument(
            f"timeout={timeout!r}: timeout must be a non-negative duration, or None to wait indefinitely; use "
            f"{DURATION_FORMS}"
        )
    return _NONE_MS if limit == math.inf and type(timeout) is not int else math.ceil(min(limit * 1000, 2**62))


def seconds(timeout: Timeout, default: float | None) -> float | None:
    """Converts a timeout to seconds, or None for no limit. Used for the few deadlines that Python enforces."""
    if timeout is DEFAULT:
        return default
    ms = milliseconds(timeout)
    return None if ms == _NONE_MS else ms / 1000


def span(ms: int, default: float) -> float | None:
    """Converts a C ABI timeout to seconds, given the default for that kind of call."""
    if ms == DEFAULT_MS:
        return default
    return None if ms == _NONE_MS else ms / 1000


def remaining(limit: float | None, begun: float) -> float | None:
    """Returns what is left of `limit` seconds that started at the monotonic time `begun`. None means no limit."""
    return None if limit is None else max(0.0, begun + limit - time.monotonic())
