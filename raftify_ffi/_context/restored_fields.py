"""What a release removed from the fields of public parts, and `RESTORED_FIELDS_FORMAT` has brought back.

Applications' commands that used it failed in between, or had another result, and must do the same when they are
replayed. Queries and other readers are not in the log, so they get the restored fields in every format.
"""

import inspect
from collections.abc import Callable
from typing import Any

from .._formats import RESTORED_FIELDS_FORMAT
from .moment import Moment


def is_lost(raft: Moment, since: int) -> bool:
    """Returns whether the caller is a command that must do without something that the library format `since` removed."""
    return raft._is_command_in(range(since, RESTORED_FIELDS_FORMAT))


class _LostMember:
    def __init__(self, name: str, member: Any, since: int) -> None:
        self._name, self._member, self._since = name, member, since

    def __get__(self, part: Any, owner: type | None = None) -> Any:
        if part is not None and is_lost(part.raft, self._since):
            raise AttributeError(f"{type(part).__name__!r} object has no attribute {self._name!r}")
        return self._member.__get__(part, owner)


def lost_in[T: type[Any]](format: int, *names: str) -> Callable[[T], T]:
    """Hides these methods and properties of a class from commands, from this library format until they are restored."""

    def hide(cls: T) -> T:
        for name in names:
            setattr(cls, name, _LostMember(name, inspect.getattr_static(cls, name), format))
        return cls

    return hide
