"""Recognizes the patterns for which a backtracking matcher may need very long (`patterns.py`).

This decides the outcomes of commands, so changing it needs a new library format.
"""

import functools
import re
from typing import Final

#: Repetitions count as if a string had at most this length.
_LENGTH: Final = 256
#: Three unbounded repetitions in a row, as in many patterns for an email address, are below this limit.
_MAX_WAYS: Final = 16 * _LENGTH**3

#: Lookaround and backreferences. pydantic needs `re` for them too.
_NEEDS_BACKTRACKING: Final = re.compile(r"\(\?(?:[=!>(]|<[=!]|P=)|\\[1-9]")
#: A repetition, the start of a group, an escape, a set, or any other character.
_TOKEN: Final = re.compile(
    r"(?:(?P<symbol>[*+?])|\{(?=[0-9,])(?P<low>[0-9]*)(?P<comma>,?)(?P<high>[0-9]*)\})\??"
    r"|\(\??|\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|.",
    re.DOTALL,
)


@functools.lru_cache(maxsize=1024)
def is_slow(pattern: str) -> bool:
    """Estimates in how many ways a valid pattern can match one string. It errs on the side of True."""
    tokens = list(_TOKEN.finditer(pattern))
    if any(_NEEDS_BACKTRACKING.match(pattern, token.start()) for token in tokens):
        return False

    groups = [_Group()]
    for token in tokens:
        if token[0].startswith("("):
            groups.append(_Group())
        elif token[0] == ")" and len(groups) > 1:
            inner = groups.pop()
            groups[-1].append(inner.ways)
        elif token[0] == "|":
            groups[-1].start_alternative()
        elif token["symbol"] or token["low"] is not None:
            groups[-1].repeat_last(*_bounds(token))
        else:
            groups[-1].append(1)
    return any(group.ways > _MAX_WAYS for group in groups)


def _bounds(token: re.Match[str]) -> tuple[int, int | None]:
    if token["symbol"]:
        return int(token["symbol"] == "+"), 1 if token["symbol"] == "?" else None
    least = int(token["low"] or 0)
    if not token["comma"]:
        return least, least
    return least, int(token["high"]) if token["high"] else None


class _Group:
    """Counts the ways to match the part of a group that has been read."""

    def __init__(self) -> None:
        self._earlier_alternatives = 0
        self._before_last = 1
        self._last = 1

    @property
    def ways(self) -> int:
        return min(self._earlier_alternatives + self._before_last * self._last, _MAX_WAYS + 1)

    def append(self, ways: int) -> None:
        self._before_last *= self._last
        self._last = ways

    def start_alternative(self) -> None:
        self._earlier_alternatives = self.ways
        self._before_last = self._last = 1

    def repeat_last(self, least: int, most: int | None) -> None:
        counts = _LENGTH if most is None else min(most - least + 1, _LENGTH)
        self._last = min(counts * self._last ** min(_LENGTH if most is None else most, _LENGTH), _MAX_WAYS + 1)
