"""Checks the patterns of models for which `re`, and so msgspec, may need exponential time.

pydantic matches in linear time, so ordinary models have such patterns. How they are checked decides the outcomes of
commands from `LINEAR_PATTERN_FORMAT` on, so changing it needs a new library format.
"""

import functools
import operator
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import inspect as seen
from msgspec import msgpack

from ..._old_data.linear_regex import LAST_NEWLINE, CharacterTest, LinearRegex, is_word
from ..types.added_values import selected, types_within
from ..types.type_info import slow_strings
from ..types.type_text import type_of

#: The limits of a matcher's caches, in characters and in the automaton's states.
_MAX_CACHED_CHARACTERS: Final = 1 << 16
_MAX_CACHED_STATES: Final = 1 << 16
#: The only syntax that the automaton may read differently than `re`.
_WORD_BOUNDARY: Final = re.compile(r"\\[bB]")


class _LazyDict(dict[Any, Any]):
    """Computes each value when it is first read, so that a loop in C can use it."""

    __slots__ = ("_compute",)

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self._compute = compute

    def __missing__(self, key: Any) -> Any:
        value = self[key] = self._compute(key)
        return value


class _Matcher(LinearRegex):
    """Leaves single characters to `re`, so that classes and case have the same meaning as in msgspec.

    For speed, `search` maps equivalent characters to one representative, and then follows a cached transition table.
    """

    def __init__(self, text: str) -> None:
        self._tests: dict[str, CharacterTest] = {}
        super().__init__(text)

        self._char_by_answers: dict[tuple[bool, ...], str] = {}
        self._replacements = _LazyDict(self._replacement)
        #: Each maps a character to the next one. Its key is the automaton's states, and the kind of the last character.
        self._rows: dict[tuple[frozenset[int], str], _LazyDict] = {}
        self._cached_states = 0
        self._matched: _LazyDict = _LazyDict(lambda _: self._matched)

    def search(self, text: str) -> bool:
        body = text.removesuffix("\n").translate(self._replacements)
        row = functools.reduce(operator.getitem, body, self._row(frozenset(), ""))
        if text.endswith("\n"):
            row = row[LAST_NEWLINE]
        return row[""] is self._matched

    def _replacement(self, code: int) -> str:
        if len(self._replacements) > _MAX_CACHED_CHARACTERS:
            self._replacements.clear()
        char = chr(code)
        answers = (char == "\n", is_word(char), *[test(char) for test in self._tests.values()])
        return self._char_by_answers.setdefault(answers, char)

    def _row(self, states: frozenset[int], before: str) -> _LazyDict:
        row = self._rows.get((states, before))
        if row is None:
            row = self._rows[states, before] = _LazyDict(functools.partial(self._next_row, states, before))
        return row

    def _next_row(self, states: frozenset[int], before: str, char: str) -> _LazyDict:
        following, kind, visited = self._move(states, before, char)
        self._cached_states += visited
        if self._cached_states > _MAX_CACHED_STATES:
            self._forget_rows()
        return self._matched if following is None else self._row(following, kind)

    def _forget_rows(self) -> None:
        rows, self._rows, self._cached_states = self._rows, {}, 0
        for row in list(rows.values()):
            row.clear()  # a running search holds its first row, which leads to all others

    def _character(self) -> CharacterTest:
        start = self._at
        super()._character()
        flags = f"(?{self._flags})" if self._flags else ""
        source = flags + self._text[start : self._at]
        match = re.compile(source).match
        return self._tests.setdefault(source, lambda char: match(char) is not None)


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

    def passes_with_re(self, data: Any) -> bool:
        """Whether `re` would certainly find no mismatch, however long it took. The data may be invalid."""
        if any(_matcher_of(pattern) is None or _WORD_BOUNDARY.search(pattern) for _, pattern in self._patterns):
            return False
        try:
            return not any(self._mismatches(msgpack.decode(data)))
        except TypeError, ValueError, RecursionError, MemoryError, msgspec.DecodeError:
            return False

    def check(self, data: Any) -> None:
        """Raises msgspec's error if a string does not match. The data must be valid apart from that."""
        try:
            plain = msgpack.decode(data)
        except TypeError, msgspec.DecodeError:
            return  # a key contains a map, which only its type can decode

        if mismatch := next(self._mismatches(plain), ""):
            raise msgspec.ValidationError(mismatch)

    def _mismatches(self, plain: Any) -> Iterator[str]:
        for path, pattern in self._patterns:
            if (matcher := _matcher_of(pattern)) is None:
                continue
            for value, place in selected(plain, path):
                if type(value) is str and not matcher.search(value):
                    where = f" - at {place}`" if path else ""
                    yield f"Expected `str` matching regex {pattern!r}{where}"


def check_slow_patterns(text: str, value: Any) -> None:
    """Completes the validation of a value of `type_of(text)`. Raises `msgspec.ValidationError`."""
    info = seen.type_info(type_of(text, slow_patterns=True))
    if patterns := PatternCheck(info, slow_strings(info)):
        patterns.check(msgpack.encode(value))
