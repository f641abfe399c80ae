"""SQL's `REGEXP` operator. Writes can call it, so its results and limits must never change."""

from functools import lru_cache
from typing import Any, Final, NoReturn

from ..._old_data.linear_regex import LinearRegex
from .budget import raise_if_interrupted


class Pattern(LinearRegex):
    #: SQLite cannot interrupt a function.
    MAX_STEPS = 2_000_000

    def _fail(self, problem: str) -> NoReturn:
        raise ValueError(f"the REGEXP pattern {self._text[:60]!a} {problem}; use a simpler pattern, LIKE or GLOB")


_compiled: Final = lru_cache(maxsize=32)(Pattern)


def regexp(pattern: Any, value: Any) -> bool | None:
    """Evaluates `value REGEXP pattern`. Raises `ValueError` if that is not possible."""
    if pattern is None or value is None:
        return None
    if isinstance(pattern, bytes) or isinstance(value, bytes):
        raise ValueError("REGEXP does not accept blobs; use CAST(… AS TEXT)")
    raise_if_interrupted()
    return _compiled(str(pattern)).search(str(value))
