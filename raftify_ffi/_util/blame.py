"""Records which method, field or row of an application an exception is about, if its traceback does not show that.

The exception keeps its type and message, which may be the outcome of a command.
"""

from typing import Final

_ATTRIBUTE: Final = "_raftify_blamed"
_ROW_ATTRIBUTE: Final = "_raftify_blamed_row"


def blame[E: Exception](name: str, error: E) -> E:
    setattr(error, _ATTRIBUTE, name)
    return error


def blamed_name(error: BaseException) -> str | None:
    name: str | None = vars(error).get(_ATTRIBUTE)
    return name


def blame_row[E: Exception](row: str | None, error: E) -> E:
    """Records the row at which a migration has failed. The first one stays, because it is the closest to the cause."""
    if row is not None:
        vars(error).setdefault(_ROW_ATTRIBUTE, row)
    return error


def blamed_row(error: BaseException) -> str | None:
    row: str | None = vars(error).get(_ROW_ATTRIBUTE)
    return row
