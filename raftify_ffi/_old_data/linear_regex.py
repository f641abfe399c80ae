"""`re.search` for the patterns that a finite automaton can match.

`re` itself cannot be used. It holds the GIL while it backtracks, which can take years, and its syntax and character
classes change between Python versions. This matcher takes linear time, and uses the frozen tables of Unicode 3.2.
It decides the outcomes of commands, so its results and limits must never change.
"""

import re
from bisect import bisect
from collections.abc import Callable
from functools import reduce
from itertools import accumulate, chain
from math import inf
from typing import ClassVar, Final, NoReturn
from unicodedata import ucd_3_2_0

_MAX_PATTERN_LENGTH: Final = 10_000
_MAX_NESTING: Final = 40
#: The limit on the size of a pattern once its repetitions are expanded.
_MAX_STATES: Final = 20_000
_MAX_CACHED_STEPS: Final = 50_000

CharacterTest = Callable[[str], bool]
#: Gets the previous and the next character. They are empty at the ends, and a final newline is `LAST_NEWLINE`.
Assertion = Callable[[str, str], bool]
#: Adds a part of a pattern to the automaton. It gets the state that follows that part, and returns its first state.
Node = Callable[[int], int]

LAST_NEWLINE: Final = "\n\n"
_MATCH: Final = 0


def is_word(char: str) -> bool:
    return char == "_" or (len(char) == 1 and ucd_3_2_0.category(char)[0] in "LN")


def _is_digit(char: str) -> bool:
    return ucd_3_2_0.category(char) == "Nd"


def _cases(char: str) -> list[str]:
    found = (char, char.lower(), char.upper()) if ucd_3_2_0.category(char) != "Cn" else ()
    return [char, *(one for one in found if len(one) == 1 and ucd_3_2_0.category(one) != "Cn")]


_CLASSES: Final[dict[str, CharacterTest]] = {
    "d": _is_digit,
    "s": str.isspace,
    "w": is_word,
    "D": lambda char: not _is_digit(char),
    "S": lambda char: not char.isspace(),
    "W": lambda char: not is_word(char),
}
_CONTROLS: Final = dict(zip("afnrtv", "\a\f\n\r\t\v"))
_ASSERTIONS: Final[dict[str, Assertion]] = {
    "A": lambda before, _: not before,
    "Z": lambda _, after: not after,
    "b": lambda before, after: is_word(before) != is_word(after),
    "B": lambda before, after: is_word(before) == is_word(after),
}
_FLAGS: Final = re.compile(r"\(\?([ims]+)\)")
_GROUP: Final = re.compile(r"\((?:\?:|\?P<[A-Za-z_]\w*>|(?!\?))", re.ASCII)
_QUANTIFIER: Final = re.compile(r"(?:([*+?])|\{(?=[0-9,])([0-9]*)(,?)([0-9]*)\})\??")
_BOUNDS: Final = {"*": (0, None), "+": (1, None), "?": (0, 1)}
_ESCAPE: Final = re.compile(r"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|.)", re.DOTALL)
_RANGE: Final = re.compile(r"-(?=[^]])")


class LinearRegex:
    """A compiled pattern. Threads may share it. Raises `ValueError` if the pattern is not supported."""

    #: The states that one match may visit.
    MAX_STEPS: ClassVar[float] = inf

    def __init__(self, text: str) -> None:
        self._text, self._at = text, 0
        if len(text) > _MAX_PATTERN_LENGTH:
            self._fail("is too large")
        self._flags = found[1] if (found := self._take(_FLAGS)) else ""
        #: The condition and the successors of each state. Only a `CharacterTest` consumes a character.
        self._states: list[tuple[CharacterTest | None, Assertion | None, list[int]]] = [(None, None, [])]
        root = self._alternatives(0)
        if self._at < len(text):
            self._fail("has an unbalanced parenthesis")
        self._start = root(_MATCH)
        self._moves: dict[tuple[frozenset[int], str, str], tuple[frozenset[int] | None, str, int]] = {}
        self._cached_steps = 0

    def search(self, text: str) -> bool:
        states: frozenset[int] | None = frozenset()
        before, steps, moves = "", 0, self._moves
        ending = (LAST_NEWLINE, "") if text.endswith("\n") else ("",)
        for char in chain(text.removesuffix("\n"), ending):
            assert states is not None
            states, before, cost = moves.get((states, before, char)) or self._move(states, before, char)
            if states is None:
                return True
            if (steps := steps + cost) > self.MAX_STEPS:
                self._fail(f"needs more than {self.MAX_STEPS:,} steps for one value")
        return False

    def _move(self, states: frozenset[int], before: str, char: str) -> tuple[frozenset[int] | None, str, int]:
        """Returns the states after a character, or None for a match. Also returns a character of the same kind, and
        the number of steps."""
        seen: set[int] = set()
        following: set[int] = set()
        pending = [self._start, *states]
        while pending:
            if (state := pending.pop()) not in seen:
                seen.add(state)
                test, assertion, successors = self._states[state]
                if test is not None:
                    following.update(successors if char and test(char[0]) else ())
                elif assertion is None or assertion(before, char):
                    pending += successors
        kind = "\n" if char[:1] == "\n" else "a" if is_word(char) else " "
        move = None if _MATCH in seen else frozenset(following), kind, len(seen)
        self._cached_steps += len(seen)
        if self._cached_steps > _MAX_CACHED_STEPS:
            self._moves.clear()
            self._cached_steps = 0
        self._moves[states, before, char] = move
        return move

    # ---- parsing -----------------------------------------------------------------------------------------------------

    def _fail(self, problem: str) -> NoReturn:
        raise ValueError(f"the pattern {self._text[:60]!a} {problem}")

    def _take(self, token: re.Pattern[str]) -> re.Match[str] | None:
        if found := token.match(self._text, self._at):
            self._at = found.end()
        return found

    def _skip(self, char: str) -> bool:
        found = self._text.startswith(char, self._at)
        self._at += found
        return found

    def _add(self, successors: list[int], test: CharacterTest | None = None, assertion: Assertion | None = None) -> int:
        if len(self._states) > _MAX_STATES:
            self._fail("is too large")
        self._states.append((test, assertion, successors))
        return len(self._states) - 1

    def _alternatives(self, depth: int) -> Node:
        if depth > _MAX_NESTING:
            self._fail("is nested too deeply")
        branches: list[list[Node]] = [[]]
        while self._text[self._at : self._at + 1] not in ("", ")"):
            if self._skip("|"):
                branches.append([])
            else:
                branches[-1].append(self._assertion() or self._repeated(self._atom(depth)))

        def add(following: int) -> int:
            starts = [reduce(lambda state, node: node(state), reversed(branch), following) for branch in branches]
            return self._add([self._add([start]) for start in starts] if len(starts) > 1 else starts)

        return add

    def _assertion(self) -> Node | None:
        assertion: Assertion | None
        newline = "\n" if "m" in self._flags else ""
        if self._skip("^"):
            assertion = lambda before, _: before in ("", newline)  # noqa: E731
        elif self._skip("$"):
            assertion = lambda _, after: after in ("", LAST_NEWLINE, newline)  # noqa: E731
        elif self._text[self._at] == "\\" and (assertion := _ASSERTIONS.get(self._text[self._at + 1 : self._at + 2])):
            self._at += 2
        else:
            return None
        return lambda following: self._add([following], assertion=assertion)

    def _repeated(self, node: Node) -> Node:
        if (found := self._take(_QUANTIFIER)) is None:
            return node
        symbol, low, comma, high = found.groups()
        if len(found[0]) > 16:
            self._fail("is too large")
        least, most = _BOUNDS[symbol] if symbol else (int(low or 0), int(high) if high else None if comma else int(low))
        if most is not None and most < least:
            self._fail("has a repetition whose maximum is below its minimum")

        def add(following: int) -> int:
            if most == 0:
                return self._add([following])  # every part adds a state, so `_MAX_STATES` also limits the time
            state = following
            if most is None:
                state = self._add(successors := [following])
                successors.append(node(state))
            for _ in range((most or least) - least):
                state = self._add([node(state), following])
            for _ in range(least):
                state = node(state)
            return state

        return add

    def _atom(self, depth: int) -> Node:
        if self._take(_GROUP):
            node = self._alternatives(depth + 1)
            if not self._skip(")"):
                self._fail("has an unbalanced parenthesis")
            return node
        if self._text[self._at] == "(" or _QUANTIFIER.match(self._text, self._at):
            self._fail(f"has invalid or unsupported syntax at position {self._at}")
        test = self._character()
        return lambda following: self._add([following], test)

    def _character(self) -> CharacterTest:
        """Parses what matches one character."""
        if self._skip("."):
            return bool if "s" in self._flags else "\n".__ne__
        if self._skip("["):
            return self._set()
        item = self._item()
        return self._test([(item, item)], []) if isinstance(item, str) else item

    def _set(self) -> CharacterTest:
        is_negated = self._skip("^")
        ranges: list[tuple[str, str]] = []
        classes: set[CharacterTest] = set()
        while not ((ranges or classes) and self._skip("]")):
            first = self._item()
            last = self._item() if self._take(_RANGE) else None
            if isinstance(first, str) and (last is None or (isinstance(last, str) and first <= last)):
                ranges.append((first, last or first))
            elif last is None and not isinstance(first, str):
                classes.add(first)
            else:
                self._fail(f"has an invalid range before position {self._at}")
        test = self._test(ranges, list(classes))
        return (lambda char: not test(char)) if is_negated else test

    def _test(self, ranges: list[tuple[str, str]], classes: list[CharacterTest]) -> CharacterTest:
        ranges.sort()
        firsts, lasts = [first for first, _ in ranges], list(accumulate((last for _, last in ranges), max))

        def contains(char: str) -> bool:
            at = bisect(firsts, char)
            return at > 0 and char <= lasts[at - 1]

        cases = _cases if "i" in self._flags else list
        return lambda char: any(map(contains, cases(char))) or any(test(char) for test in classes)

    def _item(self) -> str | CharacterTest:
        """Parses a character, or a class such as `\\d`."""
        if found := self._take(_ESCAPE):
            name = found[1]
            if len(name) > 1:
                return chr(int(name[1:], 16))
            if name in _CLASSES or name in _CONTROLS:
                return _CLASSES.get(name) or _CONTROLS[name]
            if name.isascii() and name.isalnum():
                self._fail(f"has the unsupported escape \\{name}")
            return name
        if self._text[self._at : self._at + 1] in ("", "\\"):
            self._fail("is incomplete")
        self._at += 1
        return self._text[self._at - 1]
