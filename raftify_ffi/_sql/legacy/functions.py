"""Deterministic replacements for the SQL functions whose results would differ between nodes.

In a write, the seed of the random numbers and the value of `'now'` come from its log
entry. Functions that cannot be made deterministic are rejected by name. The replacements apply wherever
the functions are called, including column defaults and triggers.

SQLite rejects them in indexes and generated columns. That is intended, because the SQLite shell and each node's queries
read the file with the built-in functions.
"""

import hashlib
import sqlite3
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import cache, lru_cache, partial
from typing import Any, Final

from ..._context.random import EntryRandom
from ..._model.store import Applied
from .regexp import regexp

#: The date functions, with the positions of their time arguments. An omitted time defaults to now.
_DATES: Final = {
    "date": (0,),
    "time": (0,),
    "datetime": (0,),
    "julianday": (0,),
    "unixepoch": (0,),
    "strftime": (1,),
    "timediff": (0, 1),
}

#: The functions that depend on the build of SQLite, on the connection or on the file, with their argument counts.
_NODE_FUNCTIONS: Final = {
    "fts3_tokenizer": (1, 2),
    "icu_load_collation": (2, 3),
    "load_extension": (1, 2),
    "sqlite_compileoption_get": (1,),
    "sqlite_compileoption_used": (1,),
    "sqlite_offset": (1,),
    "sqlite_source_id": (0,),
    "sqlite_version": (0,),
    "total_changes": (0,),
}

#: The maximum size of a `randomblob` in library format 1.
_FORMAT1_MAX_BLOB_BYTES: Final = 1 << 20

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@cache
def _is_built_in(name: str, count: int) -> bool:
    with closing(sqlite3.connect(":memory:")) as db:
        try:
            db.execute(f"EXPLAIN SELECT {name}({', '.join(['1'] * abs(count))})")
        except sqlite3.OperationalError:
            return False
    return True


class Functions:
    """The functions of the write connection."""

    _has_regexp = True

    def __init__(self, db: sqlite3.Connection) -> None:
        #: Why a function raised. SQLite does not pass on an exception's message.
        self.refused = ""
        #: The limit on the size of a value.
        self.max_blob_bytes = 0
        self._time = 0.0
        self._seed = 0
        self._draws = 0
        self._pure = PureDates()
        for name, (at, *_) in _DATES.items():
            self._define(db, name, (2,) if name == "timediff" else (-1,), partial(self._date, name, at))
        for name, call in (("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")):
            db.create_function(name, 0, partial(self._checked, partial(self._date, call, 0)))
        db.create_function("random", 0, partial(self._checked, self._random_number))
        db.create_function("randomblob", 1, partial(self._checked, self._random_blob))
        for name, counts in _NODE_FUNCTIONS.items():
            self._define(db, name, counts, partial(self._refuse, name))
        if self._has_regexp:
            db.create_function("regexp", 2, partial(self._checked, regexp))

    def _define(self, db: sqlite3.Connection, name: str, counts: tuple[int, ...], function: Callable[..., Any]) -> None:
        """Replaces exactly the built-in forms, so that a schema is valid here only if it is on other connections."""
        for count in counts:
            if _is_built_in(name, count):
                db.create_function(name, count, partial(self._checked, function))

    def begin(self, time: float, seed: int) -> None:
        """Starts a call. Its functions return the same results every time it runs."""
        self.refused, self._time, self._seed, self._draws = "", time, seed, 0

    def close(self) -> None:
        self._pure.close()

    def _checked(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return function(*arguments)
        except (ValueError, sqlite3.Error) as error:
            self.refused = str(error)
            raise

    def _refuse(self, name: str, *_: Any) -> None:
        raise ValueError(f"{name}() is not the same on every node")

    # ---- random numbers ----------------------------------------------------------------------------------------------

    def _draw(self, count: int) -> bytes:
        self._draws += 1
        return hashlib.shake_128(b"%d %d" % (self._seed, self._draws)).digest(count)

    def _random_number(self) -> int:
        return int.from_bytes(self._draw(8), "big", signed=True)

    def _random_blob(self, size: Any) -> bytes:
        count = max(1, int(size or 0))
        if count > self.max_blob_bytes:
            raise ValueError(f"randomblob({count}) is too long: {self.max_blob_bytes} bytes are the most")
        return self._draw(count)

    # ---- dates -------------------------------------------------------------------------------------------------------

    def _date(self, name: str, first: int, *arguments: Any) -> Any:
        given = list(arguments)
        if len(given) == first:
            given.append("now")
        for at in _DATES[name]:
            if at < len(given) and isinstance(given[at], str) and given[at].lower() == "now":
                moment = _EPOCH + timedelta(microseconds=round(self._time * 1e6))
                given[at] = moment.strftime("%Y-%m-%d %H:%M:%S.") + f"{moment.microsecond // 1000:03}"
        return self._pure.call(name, *given)


class Format1Functions(Functions):
    """The functions as library format 1 defined them."""

    _has_regexp = False

    def _define(self, db: sqlite3.Connection, name: str, counts: tuple[int, ...], function: Callable[..., Any]) -> None:
        db.create_function(name, -1, partial(self._checked, function))

    def begin_command(self, command: bytes, applied: Applied) -> None:
        self.refused, self._time, self.max_blob_bytes = "", applied.time, _FORMAT1_MAX_BLOB_BYTES
        self._random = EntryRandom.of(command, applied.index, applied.time)

    def _draw(self, count: int) -> bytes:
        return self._random.randbytes(count)


class PureDates:
    """Evaluates SQLite's date functions, but only if the result depends on nothing but the arguments.

    They are evaluated in a generated column, where SQLite itself rejects local time and other forms of the current
    time.
    """

    def __init__(self) -> None:
        self._db = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self._tables: set[str] = set()
        #: Cached, because a command may call a function for every row, usually with the same arguments.
        self.call = lru_cache(maxsize=1024, typed=True)(self._call)

    def close(self) -> None:
        self._db.close()

    def _call(self, name: str, *arguments: Any) -> Any:
        table = f"{name}_{len(arguments)}"
        names = ", ".join(f"a{number}" for number in range(len(arguments)))
        if table not in self._tables:
            self._db.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, {names}, value AS ({name}({names})))")
            self._tables.add(table)
        marks = ", ".join("?" * len(arguments))
        try:
            self._db.execute(f"REPLACE INTO {table} (id, {names}) VALUES (0, {marks})", arguments)
            return self._db.execute(f"SELECT value FROM {table}").fetchone()[0]
        except sqlite3.OperationalError as error:
            if "non-deterministic" not in str(error):
                raise
            shown = ", ".join(map(repr, arguments))
            raise ValueError(f"{name}({shown}) is not the same on every node: give the time in UTC") from None
