"""Splits SQL scripts, such as schema files, into statements."""

import contextlib
import re
import sqlite3
from collections.abc import Iterator
from typing import Final

from ..._errors import InvalidArgument, Refused
from ..errors import failed_statement
from ..tokens import QUOTES, scanner_for, skip_blanks

_SEMICOLONS: Final = scanner_for(";")
_LINE_END: Final = re.compile(r"[\r\n]")
_LINE_ENDS: Final = scanner_for(_LINE_END.pattern)
#: Characters that `sqlite3` cannot pass to SQLite. Surrogates stand for bytes that could not be decoded.
_INVALID: Final = re.compile(r"[\0\ud800-\udfff]")
#: A carriage return that is followed by more text on the same line.
_CR_IN_LINE: Final = re.compile(r"\r[^\S\r\n]*\S")


def line_ending(script: str) -> str | None:
    """Returns the first line ending of a script that is not part of a string or a quoted name."""
    for token in _LINE_ENDS.finditer(script):
        if token[0][0] not in QUOTES and (found := _LINE_END.search(script, token.start(), token.end())):
            return "\r\n" if script.startswith("\r\n", found.start()) else found[0]
    return None


def check_comments(script: str) -> None:
    """Raises `InvalidArgument` if a `--` comment hides what an editor shows as the next line."""
    for token in _SEMICOLONS.finditer(script) if _CR_IN_LINE.search(script) else ():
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
        position = failed_statement(error)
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
    for begin, statement in _split(script):
        line, counted = line + script.count("\n", counted, begin), begin
        statements.append((line, statement))
    return statements


def _split(script: str) -> Iterator[tuple[int, str]]:
    """Yields the statements of a script, each with its offset."""
    begin = part = skip_blanks(script, 0)  # the starts of the statement, and of its text after the latest semicolon
    for end in (token.end() for token in _SEMICOLONS.finditer(script) if token[0] == ";"):
        # Only the body of a trigger contains semicolons, and it ends with `; END;`.
        is_first = part == begin
        may_end = is_first or (script[part : part + 3].upper() == "END" and skip_blanks(script, part + 3) == end - 1)
        part = skip_blanks(script, end)
        if may_end:
            statement = _checked(script, begin, end)
            if not is_first or sqlite3.complete_statement(statement):
                if statement != ";":
                    yield begin, statement
                begin = part
    if begin < len(script):
        yield begin, _checked(script, begin, len(script)).rstrip()


def _checked(script: str, begin: int, end: int) -> str:
    """Returns a part of the script. Raises `InvalidArgument` if SQLite cannot read it."""
    if found := _INVALID.search(script, begin, end):
        line = script.count("\n", 0, found.start()) + 1
        problem = "contains a NUL character" if found[0] == "\0" else "is not valid UTF-8"
        raise InvalidArgument(
            f"line {line} of the SQL script {problem}; save the script as UTF-8, and write binary data as x'…'"
        )
    return script[begin:end]
