"""The SQL functions that Django's SQLite backend expects. They come from the installed Django, and run on the nodes."""

from collections.abc import Callable
from typing import Any, Final

from django.db.backends.sqlite3._functions import register

#: The value of `--on-connect` for `add_functions`.
ON_CONNECT: Final = "raftify_ffi.contrib.django.db:add_functions"

#: The functions whose second argument repeats another, by the position of that one.
_REPEATING: Final = {"REPEAT": 0, "LPAD": 2, "RPAD": 2}
#: The largest result of a query is 64 MiB.
_MAX_REPEATED_CHARS: Final = 64 << 20


def add_functions(db: Any) -> None:
    """Defines Django's SQL functions on a node's connection. Pass it as `on_connect`, or call it from your own.

    It keeps the node's `REGEXP`, because one pattern can block Python's `re` for hours.
    """
    register(_Filter(db))


class _Filter:
    """A connection that rejects or limits the functions with which one query could stop a node."""

    def __init__(self, db: Any) -> None:
        self._db = db

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db, name)

    def create_function(self, name: str, count: int, function: Callable[..., Any], **options: Any) -> None:
        if name.upper() in _REPEATING:
            function = _limited(name.upper(), function)
        if name.upper() != "REGEXP":
            self._db.create_function(name, count, function, **options)


def _limited(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """The node's memory limit covers only SQLite, and not the strings that Python builds."""

    def limited(*arguments: Any) -> Any:
        text, count = arguments[_REPEATING[name]], arguments[1]
        if isinstance(text, str | bytes) and isinstance(count, int) and len(text) * count > _MAX_REPEATED_CHARS:
            raise ValueError(f"{name}() would build more than {_MAX_REPEATED_CHARS} characters; use a smaller number")
        return function(*arguments)

    return limited
