"""Records which method or field of an application an exception is about, if its traceback does not show that.

The exception keeps its type and message, which may be the outcome of a command.
"""

from __future__ import annotations

from typing import Final, TypeVar

E = TypeVar("E", bound=Exception)

_ATTRIBUTE: Final = "_raftify_blamed"


def blame(name: str, error: E) -> E:
    setattr(error, _ATTRIBUTE, name)
    return error


def blamed_name(error: BaseException) -> str | None:
    name: str | None = vars(error).get(_ATTRIBUTE)
    return name
