"""Reproduces the results of an older SQLite, so that its log entries replay with a newer one.

An entry's checksum covers what its statements returned, but not the values that they stored. So how numbers are
formatted and rounded follows the SQLite of the store's active version, and is never guessed while the checksum matches.
"""

import contextlib
import ctypes
import enum
import math
import re
import sqlite3
from decimal import ROUND_DOWN, Context, Decimal
from functools import cache
from itertools import pairwise
from typing import Any, Final

from ..format import Entry
from ..tokens import words_of
from .handles import handle_of, sqlite_library

_DBCONFIG_FP_DIGITS: Final = 1023
#: Larger floats have no fraction.
_MAX_ROUNDED: Final = 2.0**52
_MAX_PLACES: Final = 30
_EXACT: Final = Context(prec=100, rounding=ROUND_DOWN)
_SIXTEEN_DIGITS: Final = Context(prec=16, rounding=ROUND_DOWN)


class Quirks(enum.Flag):
    """How another SQLite stores other values than this process's."""

    NONE = 0
    #: Before 3.52, a float became text with 15 digits.
    SHORT_TEXT = enum.auto()
    #: Before 3.43, `round` went up from just below a half, so that 2.675 became 2.68.
    ROUNDS_UP = enum.auto()
    #: Only some builds create `sqlite_stat4` in `ANALYZE`, so a database without that table must not get it.
    NO_SAMPLES = enum.auto()

    @classmethod
    @cache
    def of(cls, release: str) -> Quirks:
        version = tuple(map(int, re.findall(r"\d+", release)))
        quirks = cls.NONE if version == sqlite3.sqlite_version_info else cls.NO_SAMPLES
        if version < (3, 52) <= sqlite3.sqlite_version_info:
            quirks |= cls.SHORT_TEXT
        if version < (3, 43) <= sqlite3.sqlite_version_info:
            quirks |= cls.ROUNDS_UP
        return quirks

    def configure(self, db: sqlite3.Connection) -> None:
        """Makes a new connection treat numbers in this way."""
        # `setconfig` supports only options that are on or off. A Python that links SQLite statically may hide this.
        configure = getattr(sqlite_library(), "sqlite3_db_config", None) if Quirks.SHORT_TEXT in self else None
        if configure is not None:
            configure.argtypes = (ctypes.c_void_p, ctypes.c_int)  # Apple silicon passes the variadic rest differently
            configure(handle_of(db), _DBCONFIG_FP_DIGITS, ctypes.c_int(15), None)
        if Quirks.ROUNDS_UP in self:
            db.create_function("round", 2, _round, deterministic=True)


def has_samples(db: sqlite3.Connection) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_stat4'").fetchall())


def drop_samples(db: sqlite3.Connection) -> None:
    db.execute("DROP TABLE IF EXISTS sqlite_stat4")


def _round(value: Any, places: Any) -> float | None:
    if value is None or places is None:
        return None
    if not (isinstance(value, int | float) and isinstance(places, int)):
        with contextlib.closing(sqlite3.connect(":memory:")) as db:
            value, places = db.execute("SELECT CAST(? AS REAL), CAST(? AS INTEGER)", (value, places)).fetchone()

    size, places = abs(float(value)), min(places, _MAX_PLACES)
    if size > _MAX_ROUNDED:
        return float(value)
    if places <= 0:
        whole = int(size + 0.5)
        return float(-whole if value < 0 else whole)

    step = Decimal(f"1e-{places}")
    raised = _EXACT.fma(step, Decimal("0.5"), Decimal(size))
    whole_digits = int((math.frexp(size)[1] - 1) / 3)
    if places + whole_digits < 15:
        raised = _EXACT.fma(Decimal(size), Decimal("3e-16"), raised)
    rounded = float(_SIXTEEN_DIGITS.plus(_EXACT.quantize(raised, step)))
    return -rounded if value < 0 else rounded


class AddColumn(enum.Enum):
    """The name of the result column that `ADD COLUMN` has if it checks the existing rows. SQLite leaked it from an
    internal query, and it is part of the checksum."""

    NO_RESULT = ""
    CONSTRAINTS = (
        "CASE WHEN quick_check GLOB 'CHECK*' THEN raise(ABORT,'CHECK constraint failed') "
        "ELSE raise(ABORT,'NOT NULL constraint failed') END"
    )
    #: These releases also check the default in a `STRICT` table.
    CONSTRAINTS_AND_TYPES = (
        "CASE WHEN quick_check GLOB 'CHECK*' THEN raise(ABORT,'CHECK constraint failed') "
        "WHEN quick_check GLOB 'non-* value in*' THEN raise(ABORT,'type mismatch on DEFAULT') "
        "ELSE raise(ABORT,'NOT NULL constraint failed') END"
    )

    @classmethod
    def guesses(cls, entry: Entry) -> list[AddColumn]:
        """Returns the forms that the entry's leader may have had, if they can matter."""
        texts = (sql for call in entry.calls for sql, *_ in call.statements())
        return list(cls) if any(next(words_of(sql), "") == "ALTER" for sql in texts) else []

    def columns(self, sql: str, has_checked_rows: bool) -> list[str]:
        """Returns the result columns of an `ALTER TABLE`, given whether this process's SQLite has checked the rows."""
        if self is AddColumn.NO_RESULT or not has_checked_rows:
            return []
        if self is AddColumn.CONSTRAINTS and not _has_constraint_to_check(sql):
            return []
        return [self.value]


def _has_constraint_to_check(sql: str) -> bool:
    """Returns whether a new column has a `CHECK`, or is generated and `NOT NULL`."""
    outer_words, depth = [], 0
    for word in words_of(sql):
        depth += (word == "(") - (word == ")")
        if not depth:
            outer_words.append(word)
    return "CHECK" in outer_words or ("AS" in outer_words and ("NOT", "NULL") in pairwise(outer_words))
