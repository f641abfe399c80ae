"""Implements `PRAGMA case_sensitive_like` for one connection, by rewriting `LIKE` as `GLOB`.

`GLOB` is the same matcher with other wildcards, and it respects case. A pattern can be any expression, so SQL's own
`replace()` converts it.
"""

import re
from typing import Final

from ..dumps import literal
from ..errors import sql_error
from ..tokens import tokens_of

#: The operators that bind more tightly than `LIKE`. Each character of an operator is a token.
_TIGHTER: Final = frozenset("|-+*/%&<>~.")
#: The tokens after which `like` is a name, and those after which it is a column or a function.
_BEFORE_NAME: Final = frozenset((".", "AS", "FROM", "INTO", "JOIN", "SET", "UPDATE", "WITH"))
_BEFORE_OPERAND: Final = _TIGHTER.union(
    ("(", ",", "=", "ALL", "AND", "BETWEEN", "BY", "CASE", "DISTINCT", "ELSE", "HAVING", "IS", "ON", "OR", "RETURNING"),
    ("SELECT", "THEN", "WHEN", "WHERE"),
)
_OPENING: Final = ("(", "CASE")
_NUMBER_OR_BLOB: Final = re.compile(r"(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?(?!\w)|x'\w*'", re.IGNORECASE)
#: The replacements that turn a pattern into one for `GLOB`, in order.
_WILDCARDS: Final = (("[", "[[]"), ("*", "[*]"), ("?", "[?]"), ("%", "*"), ("_", "?"))


class CaseSensitiveLike:
    """A statement in which `LIKE` and `like()` respect case."""

    def __init__(self, sql: str) -> None:
        self._text = sql
        self._tokens = list(tokens_of(sql))
        self._words = [token[0].upper() for token in self._tokens]
        #: Each rewritten expression with its original text, innermost first.
        self._originals: list[tuple[str, str]] = []
        self.sql = sql
        if "LIKE" in self._words:
            start, end = self._tokens[0].start(), self._tokens[-1].end()
            self.sql = sql[:start] + self._rewrite(0, len(self._tokens)) + sql[end:]

    def original_name(self, column: str) -> str:
        """Returns the name that a result column would have had without the rewriting."""
        for rewritten, original in reversed(self._originals):
            column = column.replace(rewritten, original)
        return column

    def _word(self, position: int) -> str:
        return self._words[position] if 0 <= position < len(self._words) else ""

    def _rewrite(self, start: int, end: int) -> str:
        """Returns the new text of a range of tokens."""
        tokens, parts, copied = self._tokens, [], self._tokens[start].start()
        position = start
        while position < end:
            if self._words[position] != "LIKE" or (found := self._glob(position)) is None:
                position += 1
                continue
            (glob, after), begin = found, tokens[position].start()
            parts += [self._text[copied:begin], glob]
            position, copied = after, tokens[after - 1].end()
            self._originals.append((glob, self._text[begin:copied]))
        return "".join((*parts, self._text[copied : tokens[end - 1].end()]))

    def _glob(self, like: int) -> tuple[str, int] | None:
        """Returns the replacement of a `LIKE` and its pattern, and the position after them. Returns None if it is a
        name, or if SQLite will reject the statement."""
        before = self._word(like - 1 - (self._word(like - 1) == "NOT"))
        if before in _BEFORE_NAME:
            return None
        if before in _BEFORE_OPERAND:
            return self._glob_call(like) if self._word(like + 1) == "(" else None
        end = self._end_of_expression(like + 1)
        if end is None:
            return None
        pattern, escape = self._rewrite(like + 1, end), None
        if self._word(end) == "ESCAPE" and (after := self._end_of_expression(end + 1)) is not None:
            escape, end = self._rewrite(end + 1, after), after
        return f"GLOB {_converted(pattern, escape)}", end

    def _glob_call(self, like: int) -> tuple[str, int] | None:
        """Like `_glob`, for `like(pattern, value)` and `like(pattern, value, escape)`."""
        arguments: list[str] = []
        start = position = like + 2
        while self._word(position) and self._word(start - 1) != ")":
            if self._word(position) in (",", ")") and position > start:
                arguments.append(self._rewrite(start, position))
                start = position + 1
            position = self._end_of_group(position)
        if len(arguments) not in (2, 3) or self._word(start - 1) != ")":
            return None
        pattern, value, *escape = arguments
        return f"glob({_converted(pattern, *escape)}, {value})", start

    def _end_of_group(self, position: int) -> int:
        """Returns the position after a token, or after the parentheses or the `CASE` expression that it opens."""
        closing = {"(": ")", "CASE": "END"}.get(self._word(position))
        position += 1
        if closing is None:
            return position
        while self._word(position) and (self._word(position) != closing or self._is_name(position)):
            position = self._end_of_group(position)
        return min(position + 1, len(self._words))

    def _is_name(self, position: int) -> bool:
        return self._word(position) == "END" and self._word(position - 1) in _BEFORE_OPERAND

    def _end_of_expression(self, position: int) -> int | None:
        """Returns the position after an operand of `LIKE`, or None if there is none."""
        while True:
            while self._word(position) in _TIGHTER and self._word(position) != ".":
                position += 1 + (self._word(position + 1) == "=")
            if self._word(position) in ("", ",", ")", "="):
                return None
            position = self._end_of_operand(position)
            while self._word(position) == "COLLATE":
                position = min(position + 2, len(self._words))
            if self._word(position) not in _TIGHTER or self._words[position : position + 2] == ["<", ">"]:
                return position
            position += self._word(position) == "."

    def _end_of_operand(self, position: int) -> int:
        if number := _NUMBER_OR_BLOB.match(self._text, self._tokens[position].start()):
            while self._word(position) and self._tokens[position].start() < number.end():
                position += 1
            return position
        if self._word(position) not in _OPENING and self._word(position + 1) == "(":  # a call
            position = self._end_of_group(position + 1)
            while self._word(position) in ("FILTER", "OVER") and self._word(position + 1) not in ("", ",", "FROM"):
                position = self._end_of_group(position + 1)
            return position
        return self._end_of_group(position)


def _converted(pattern: str, escape: str | None = None) -> str:
    """Returns the SQL that converts a pattern of `LIKE` to one of `GLOB`."""
    pattern = _replaced(pattern, _WILDCARDS)
    if escape is None:
        return pattern
    if not re.fullmatch(r"'(?:[^][*?%_']|'')'", escape):
        raise sql_error(
            f"ESCAPE {escape} is not supported while PRAGMA case_sensitive_like is on; write the escape character as a "
            "literal, and use none of [ ] * ? % _",
            "NotSupportedError",
        )
    # No converted pattern contains the two markers. One stands for an escaped escape character, and the other ends the
    # pattern. A pattern that ends with an escape character matches nothing, like one with an unclosed bracket.
    mark, escaped, end = escape[1], "[**]", "[??]"
    steps = ((mark * 2, escaped), (mark + end, "["), (end, ""), (f"{mark}*", "%"), (f"{mark}?", "_"), (mark, ""))
    return _replaced(f"{pattern} || '{end}'", (*steps, (escaped, mark)))


def _replaced(sql: str, steps: tuple[tuple[str, str], ...]) -> str:
    for old, new in steps:
        sql = f"replace({sql}, {literal(old)}, {literal(new)})"
    return sql
