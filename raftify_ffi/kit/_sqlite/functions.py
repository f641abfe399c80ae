"""Deterministic replacements for the SQL functions whose results would differ between nodes.

In commands, random numbers are seeded from the command and its position in the log, and `'now'` is the command's
timestamp in the log. Functions that cannot be made deterministic are rejected by name. The replacements apply wherever
the functions are called, including column defaults and triggers.

SQLite rejects them in indexes and generated columns. That is intended, because the SQLite shell and each node's queries
read the file with the built-in functions.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from functools import lru_cache, partial
from typing import Any, Final

from ..._model.store import Applied
from ..._replicated.random import EntryRandom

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

#: The functions that depend on the build of SQLite, on the connection or on the file.
_REFUSED: Final = (
    "fts3_tokenizer",
    "icu_load_collation",
    "load_extension",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "sqlite_offset",
    "sqlite_source_id",
    "sqlite_version",
    "total_changes",
)

#: The maximum size of a `randomblob`, in bytes.
_BLOB: Final = 1 << 20

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=timezone.utc)


class Functions:
    """The functions of the connection that runs commands."""

    def __init__(self, db: sqlite3.Connection) -> None:
        #: Why a function raised. SQLite does not pass on an exception's message.
        self.refused = ""
        self._command = b""
        self._index = 0
        self._time = 0.0
        self._random: EntryRandom | None = None
        self._pure = PureDates()
        for name, (at, *_) in _DATES.items():
            db.create_function(name, -1, partial(self._checked, partial(self._date, name, at)))
        for name, call in (("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")):
            db.create_function(name, 0, partial(self._checked, partial(self._date, call, 0)))
        db.create_function("random", 0, partial(self._checked, self._random_number))
        db.create_function("randomblob", 1, partial(self._checked, self._random_bytes))
        for name in _REFUSED:
            db.create_function(name, -1, partial(self._checked, partial(self._refuse, name)))

    def begin(self, command: bytes, applied: Applied) -> None:
        """Starts a command. Its function calls return the same results every time it runs."""
        self.refused = ""
        self._command = command
        self._index, _, self._time = applied
        self._random = None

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

    def _numbers(self) -> EntryRandom:
        if self._random is None:
            self._random = EntryRandom.of(self._command, self._index, self._time)
        return self._random

    def _random_number(self) -> int:
        return int.from_bytes(self._numbers().randbytes(8), "big", signed=True)

    def _random_bytes(self, size: Any) -> bytes:
        count = max(1, int(size or 0))
        if count > _BLOB:
            raise ValueError(f"randomblob({count}) is too long: {_BLOB} bytes are the most")
        return self._numbers().randbytes(count)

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
