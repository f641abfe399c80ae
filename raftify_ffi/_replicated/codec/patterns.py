"""Checks the patterns of models for which `re`, and so msgspec, may need exponential time.

pydantic matches in linear time, so ordinary models have such patterns. How they are checked decides the outcomes of
commands from `LINEAR_PATTERN_FORMAT` on, so changing it needs a new library format.
"""

from __future__ import annotations

import functools
import re
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._util.linear_regex import CharacterTest, LinearRegex
from .added_values import selected, types_within
from .type_info import slow_strings
from .type_text import type_of


class _Matcher(LinearRegex):
    """Leaves single characters to `re`, so that classes and case have the same meaning as in msgspec."""

    def _character(self) -> CharacterTest:
        start = self._at
        super()._character()
        flags = f"(?{self._flags})" if self._flags else ""
        match = re.compile(flags + self._text[start : self._at]).match
        return lambda char: match(char) is not None


@functools.lru_cache(maxsize=256)
def _matcher_of(pattern: str) -> LinearRegex | None:
    """Returns None for rare syntax, such as `(?x)`, and for a huge automaton. Such a pattern is not checked."""
    with suppress(ValueError):
        return _Matcher(pattern)
    return None


class PatternCheck:
    """Checks the patterns of these strings within a type."""

    def __init__(self, info: seen.Type, strings: list[seen.StrType]) -> None:
        slow = set(map(id, strings))
        self._patterns = [(path, one.pattern) for one, path, _ in types_within(info) if id(one) in slow]

    def __bool__(self) -> bool:
        return bool(self._patterns)

    def check(self, data: Any) -> None:
        """Raises msgspec's error if a string does not match. The data must be valid apart from that."""
        try:
            plain = msgpack.decode(data)
        except (TypeError, msgspec.DecodeError):
            return  # a key contains a map, which only its type can decode

        for path, pattern in self._patterns:
            if (matcher := _matcher_of(pattern)) is None:
                continue
            for value, place in selected(plain, path):
                if type(value) is str and not matcher.search(value):
                    where = f" - at {place}`" if path else ""
                    raise msgspec.ValidationError(f"Expected `str` matching regex {pattern!r}{where}")


def check_slow_patterns(text: str, value: Any) -> None:
    """Completes the validation of a value of `type_of(text)`. Raises `msgspec.ValidationError`."""
    info = seen.type_info(type_of(text, slow_patterns=True))
    if patterns := PatternCheck(info, slow_strings(info)):
        patterns.check(msgpack.encode(value))
