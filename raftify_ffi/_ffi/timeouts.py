"""The `timeout=` of every call: a number of seconds, None for no limit, or nothing for the default
of that kind of call. The library keeps the deadlines."""

from __future__ import annotations

import enum
import math
from typing import Final

from .._errors import InvalidArgument


class Default(enum.Enum):
    """The type of `DEFAULT`."""

    DEFAULT = "default"

    def __repr__(self) -> str:
        return "DEFAULT"


#: Stands for the deadline that the configuration has for this kind of call.
DEFAULT: Final = Default.DEFAULT

Timeout = float | None | Default

_NONE_MS: Final = -1
#: The value of `DEFAULT` in the C ABI.
DEFAULT_MS: Final = -2


def milliseconds(timeout: Timeout) -> int:
    """Returns the timeout in milliseconds, as the C ABI takes it. It is rounded up, so a deadline
    is never earlier than asked for. Raises `InvalidArgument` if it is no timeout."""
    if timeout is DEFAULT:
        return DEFAULT_MS
    if timeout is None:
        return _NONE_MS
    if isinstance(timeout, bool) or not isinstance(timeout, (int, float)) or not timeout >= 0:
        raise InvalidArgument(f"timeout={timeout!r}: use a number of seconds of 0 or more, or None for no deadline")
    return math.ceil(min(timeout * 1000, 2**62)) if timeout < math.inf else _NONE_MS


def seconds(timeout: Timeout, default: float | None) -> float | None:
    """Returns the timeout in seconds, or None for no limit. It is for the few deadlines that Python
    keeps by itself."""
    if timeout is DEFAULT:
        return default
    ms = milliseconds(timeout)
    return None if ms == _NONE_MS else ms / 1000


def span(ms: int, default: float) -> float | None:
    """Returns the seconds for a timeout of the C ABI, given the default for that kind of call."""
    if ms == DEFAULT_MS:
        return default
    return None if ms == _NONE_MS else ms / 1000
