"""Splits SQL scripts, such as schema files, into statements."""

from __future__ import annotations

import contextlib
import re
import sqlite3
from collections.abc import Iterator
from typing import Final

from ..._errors import InvalidArgument, Refused

#: Strings, quoted names and comments, which may contain semicolons, and then words and other characters. As in SQLite,
#: one that is not closed extends to the end of the script, so no text is scanned twice.
_TOKENS: Final = re.compile(
    r"""'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^]]*]?|--[^\n]*|/\*.*?(?:\*/|\Z)|\ufeff|[^\s;'"`[/-]+|\S""", re.DOTALL
)
#: The start of tokens that count as whitespace: comments and the byte order mark.
_BLANK: Final = ("--", "/*", "\ufeff")
#: Characters that `sqlite3` cannot pass to SQLite. Surrogates stand for bytes that could not be decoded.
_INVALID: Final = re.compile(r"[\0\ud800-\udfff]")
#: A carriage return that is followed by more text on the same line.
_CR_IN_LINE: Final = re.compile(r"\r[^\S\r\n]*\S")
#: Captures a line ending, unless it is in a string or a quoted name.
_LINE_END: Final = re.compile(
    r"""'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^]]*]?|--[^\r\n]*|/\*[^\r\n]*?(?:\*/|(?=[\r\n])|\Z)|(\r\n|\r|\n)"""
)


def line_ending(script: str) -> str | None:
    """Returns the first line ending of a script that is not part of a string or a quoted name."""
    return next((found[1] for found in _LINE_END.finditer(script) if found[1]), None)


def check_comments(script: str) -> None:
    """Raises `InvalidArgument` if a `--` comment hides what an editor shows as the next line."""
    for token in _TOKENS.finditer(script) if _CR_IN_LINE.search(script) else ():
        if token[0].startswith("--") and _CR_IN_LINE.search(token[0]):
            line = script.count("\n", 0, token.start()) + 1
            raise InvalidArgument(
                f"line {line} of the SQL script has a carriage return (CR) in a comment, and SQLite would skip the text "
                "after it; save the script with LF or CRLF line endings"
            )


def statements_of(script: str) -> list[str]:
    """Returns the statements of a script, without the comments between them."""
    return [sql for _, sql in located_statements(script)]


@contextlib.contextmanager
def naming_lines(statements: list[tuple[int, str]]) -> Iterator[None]:
    """Adds the line of the failed statement to a refusal."""
    try:
        yield
    except Refused as error:
        position = error.data.get("statement") if isinstance(error.data, dict) else None
        if position is not None and 0 <= position < len(statements):
            line = error.data["line"] = statements[position][0]
            error.text = f"{error} (line {line})"
            error.args = (error.text,)
        raise


def located_statements(script: str) -> list[tuple[int, str]]:
    """Returns the statements of a script, each with the number of its first line."""
    if not isinstance(script, str):
        raise InvalidArgument(f"a script must be a string, not {script!r}")
    statements: list[tuple[int, str]] = []
    line, counted = 1, 0
    begin: int | None = None
    in_trigger = False
    last_two = "", ""
    for token in _TOKENS.finditer(script):
        if token[0].startswith(_BLANK):
            continue
        if token[0] != ";":
            if begin is None:
                begin = token.start()
                line, counted = line + script.count("\n", counted, begin), begin
        elif begin is not None and (not in_trigger or last_two == (";", "END")):
            statement = _checked(script, begin, token.end())
            # Only the body of a trigger contains semicolons, and it ends with `; END;`.
            in_trigger = not in_trigger and not sqlite3.complete_statement(statement)
            if not in_trigger:
                statements.append((line, statement))
                begin = None
        last_two = last_two[1], token[0].upper()
    if begin is not None:
        statements.append((line, _checked(script, begin, len(script)).rstrip()))
    return statements


def _checked(script: str, begin: int, end: int) -> str:
    """Returns a part of the script. Raises `InvalidArgument` if SQLite cannot read it."""
    if found := _INVALID.search(script, begin, end):
        line = script.count("\n", 0, found.start()) + 1
        problem = "contains a NUL character" if found[0] == "\0" else "is not valid UTF-8"
        raise InvalidArgument(
            f"line {line} of the SQL script {problem}; save the script as UTF-8, and write binary data as x'…'"
        )
    return script[begin:end]
