"""Inspects and rewrites the text of statements for the statement engine."""

import re
from itertools import islice, pairwise
from typing import Final

from ..syntax import DML_VERBS, classify
from ..tokens import QUOTES, TOKEN, tokens_of, words_of

_NAMED_PARAMETER: Final = re.compile(r"[:@$]\w")


def as_query_plan(sql: str) -> str:
    """Returns the `EXPLAIN QUERY PLAN` form of an `EXPLAIN` that may reset `changes()`, or an empty string."""
    for token in islice(tokens_of(sql), 4) if classify(sql).verb == "EXPLAIN" else ():
        if token[0].upper() not in ("EXPLAIN", "QUERY", "PLAN"):
            explained = sql[token.start() :]
            return f"EXPLAIN QUERY PLAN {explained}" if classify(explained).verb in (*DML_VERBS, "DROP") else ""
    return ""


def selects_from(sql: str, table: str) -> bool:
    """Returns whether the table directly follows a `FROM`."""
    if table not in sql.lower():
        return False
    names = [word.strip(QUOTES).lower() for word in words_of(sql) if word not in ("(", ".")]
    names = [name for name in names if name != "main"]
    return ("from", table) in pairwise(names)


def with_numbered_parameters(sql: str) -> str:
    """Replaces named placeholders with numbered ones, because `sqlite3` does not bind a sequence to names."""
    if not _NAMED_PARAMETER.search(sql):
        return sql
    numbers: dict[str, int] = {}
    highest = 0

    def replace(token: re.Match[str]) -> str:
        nonlocal highest
        text = token[0]
        if text[0] == "?":
            highest = max(highest, int(text[1:10])) if text[1:] else highest + 1
        elif _NAMED_PARAMETER.match(text):
            if text not in numbers:
                highest = numbers[text] = highest + 1
            return f"?{numbers[text]}"
        return text

    return TOKEN.sub(replace, sql)
