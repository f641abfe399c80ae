"""Helpers that the `test_parser_properties.py` files share."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime

from hypothesis import HealthCheck, settings
from hypothesis import strategies as st

repeatable = settings(
    derandomize=True, database=None, deadline=None, max_examples=200, suppress_health_check=list(HealthCheck)
)
#: Includes NUL and surrogates, which is how undecodable bytes arrive from the command line.
any_text = st.text(st.characters(exclude_categories=()))


def made_of(*pieces: str, max_size: int = 12) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(pieces), max_size=max_size).map("".join)


def effect_of(script: str | list[str]) -> tuple[bool, list[str]]:
    """Runs a script, or statements one by one. Returns whether all of it succeeded, and a dump of the database."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript("CREATE TABLE t (v); CREATE TABLE log (v)")
        try:
            if isinstance(script, str):
                db.executescript(script)
            else:
                for one in script:
                    db.execute(one).fetchall()
        except sqlite3.OperationalError:
            return False, list(db.iterdump())
        return True, list(db.iterdump())


DAY = 86_400


def utc(*date: int) -> float:
    return datetime(*date, tzinfo=UTC).timestamp()  # type: ignore[misc, arg-type]
