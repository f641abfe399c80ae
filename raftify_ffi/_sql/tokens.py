"""The SQL tokeniser, and the quoting of names. Old log entries replay with these tokens, so they must not change.

As in SQLite, a quote or comment that is not closed extends to the end of the text, so no text is scanned twice.
"""

import re
from collections.abc import Iterator
from typing import Final

QUOTES: Final = "'\"`[]"
#: Each alternative starts with a literal character, which lets `re` skip other text quickly.
_QUOTED: Final = r"""'[^']*'?(?:'[^']*'?)*|"[^"]*"?(?:"[^"]*"?)*|`[^`]*`?|\[[^]]*]?"""
_COMMENT: Final = r"--[^\n]*|/\*.*?(?:\*/|\Z)"
#: Matches strings, quoted names, comments, byte order marks, parameters, words and other characters.
TOKEN: Final = re.compile(rf"{_QUOTED}|{_COMMENT}|\ufeff|\?\d*|[:@]?[\w$\x80-\U0010ffff]+|\S", re.DOTALL)
_BLANKS: Final = re.compile(rf"[\s\ufeff]+|{_COMMENT}", re.DOTALL)
_SKIPPED: Final = ("--", "/*", "\ufeff", ";")


def scanner_for(pattern: str) -> re.Pattern[str]:
    """Returns a regex that matches `pattern`, and also whole strings, quoted names and comments, so that it never finds
    `pattern` inside them. It is much faster than reading every token."""
    return re.compile(f"{pattern}|{_QUOTED}|{_COMMENT}", re.DOTALL)


def skip_blanks(sql: str, position: int) -> int:
    """Returns the position after the whitespace, comments and byte order marks that start at `position`."""
    while blank := _BLANKS.match(sql, position):
        position = blank.end()
    return position


def tokens_of(sql: str) -> Iterator[re.Match[str]]:
    """Yields the tokens of a statement, without comments and semicolons."""
    return (token for token in TOKEN.finditer(sql) if not token[0].startswith(_SKIPPED))


def words_of(sql: str) -> Iterator[str]:
    """Yields the text of those tokens in upper case."""
    return (token[0].upper() for token in tokens_of(sql))


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
