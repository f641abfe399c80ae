"""The pragmas that belong to a connection. The client answers them, because the nodes share their connections.

An empty in-memory database runs each of them, so their syntax, values and results are those of `sqlite3`.
"""

import sqlite3
from contextlib import closing
from itertools import islice
from typing import Final

from ..errors import refusal_of, sql_error
from ..format import Parameters, Rows
from ..syntax import SETTING_PRAGMAS, parse_pragma
from ..tokens import words_of

#: The pragmas that a session honours.
_HONOURED: Final = ("busy_timeout", "case_sensitive_like", "foreign_keys", "query_only", *SETTING_PRAGMAS)
#: Pragmas that tune a local connection. They keep their values, and have no effect.
_TUNING: Final = (
    *("analysis_limit", "automatic_index", "cache_size", "cache_spill", "cell_size_check", "checkpoint_fullfsync"),
    *("fullfsync", "journal_size_limit", "read_uncommitted", "synchronous", "temp_store", "threads", "trusted_schema"),
    "wal_autocheckpoint",
)
#: Pragmas that would change results, so they can only be set to their defaults.
_DEFAULT_ONLY: Final = {
    **dict.fromkeys(("count_changes", "empty_result_callbacks", "full_column_names"), 0),
    **dict.fromkeys(("ignore_check_constraints", "reverse_unordered_selects"), 0),
    "short_column_names": 1,
}
#: Pragmas that manage a local file, with the row that they always return. SQLite declines a setting in the same way.
_FIXED: Final[dict[str, tuple[object, ...]]] = {
    "journal_mode": ("wal",),
    "locking_mode": ("normal",),
    "wal_checkpoint": (0, 0, 0),
    "secure_delete": (1,),
    **dict.fromkeys(("mmap_size", "soft_heap_limit"), (0,)),
}
#: Pragmas that do nothing, and pragmas that SQLite lets you set only for a new file.
_IGNORED: Final = ("auto_vacuum", "incremental_vacuum", "legacy_file_format", "optimize", "shrink_memory")
_FOR_NEW_FILES: Final = ("encoding", "page_size")
_NAMES: Final = frozenset((*_HONOURED, *_TUNING, *_DEFAULT_ONLY, *_FIXED, *_IGNORED))


def connection_pragma(sql: str) -> str:
    """Returns the name of a `PRAGMA` statement if the client answers it, and otherwise an empty string."""
    name, rest = parse_pragma(islice(words_of(sql), 1, None))
    return name if name in _NAMES or (name in _FOR_NEW_FILES and rest) else ""


def run_pragma(name: str, value: int | None, sql: str, parameters: Parameters) -> tuple[Rows, int | None]:
    """Runs a pragma whose current value is `value`, or the default. Returns its result and its new value."""
    if name in _FIXED:
        return Rows([_FIXED[name]], ("busy", "log", "checkpointed") if name == "wal_checkpoint" else (name,)), None
    with closing(sqlite3.connect(":memory:")) as db:
        try:
            if value is not None:
                db.execute(f"PRAGMA {name} = {value}")
            cursor = db.execute(sql, parameters)
            rows = Rows(cursor.fetchall(), [column for column, *_ in cursor.description or ()])
        except sqlite3.Error as error:
            raise refusal_of(error, committed=False) from None
        if name in _IGNORED or name in _FOR_NEW_FILES:
            return rows, None
        ((value,),) = db.execute("SELECT 'a' NOT LIKE 'A'" if name == "case_sensitive_like" else f"PRAGMA {name}")
    if _DEFAULT_ONLY.get(name, value) != value:
        raise sql_error(
            f"PRAGMA {name} cannot be changed, because SQL runs on connections that the nodes share; leave it at "
            f"{_DEFAULT_ONLY[name]}",
            "NotSupportedError",
        )
    return rows, value
