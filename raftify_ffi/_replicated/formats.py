"""The library format: the version of the library's own parts, such as `Timed` and the kit.

Users' classes embed these parts, so the parts cannot use the class version. They use the cluster-wide
library format instead, which rises once every member requests the next one. One class serves all formats:

- A field or a part is added with `Annotated[int, Added(2, int)]`. Snapshots in older formats leave it out, and loading
  one gives it its default. Commands must not change it in an older format, unless it replaces a removed field.
- A field is replaced by marking it `Removed(2)`. Objects no longer have it: in every format they hold only the new
  fields, and convert them for older snapshots (`Converting`). Raising the format therefore moves no data.
- An index over other fields is marked `Derived(factory)`. It is neither stored nor hashed, and
  `_finish_loading` rebuilds it (`Converting`).
- A command is added with `@added_in(2)`, or hidden from callers with `@internal_from(2)`.
- A command that changes its behaviour branches on `self.raft._format`, and its class is marked `@changed_in(2)`.

A store supports every format up to `NEWEST_FORMAT`, but requests only the newest one that changes it, because a cluster
cannot roll back past its format. A class requests the newest format that any of these markers names, in itself or in
one of its parts (`requested_format.py`).

A field that users mark with `Since` works the same way: in the versions that lack it, it counts as `Added(NO_FORMAT, …)`.

The hash of a class version always describes format 1, so members on different releases agree on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from .methods import Command

C = TypeVar("C", bound=Command[Any, Any, Any])
T = TypeVar("T", bound=type[Any])

#: The newest format that changed every replicated class, such as the encoding of calls or snapshots.
CLASS_FORMAT: Final = 2
#: The newest format that changed `SqliteStore`.
SQL_FORMAT: Final = 2
#: The newest format that this release supports.
NEWEST_FORMAT: Final = 2
#: The format of a field that no library format has.
NO_FORMAT: Final = 1 << 32
#: Precedes a call that a node makes on its own behalf. Nodes reject it from clients. MessagePack never uses C1.
INTERNAL_PREFIX: Final = b"\xc1raftify"


class Added(NamedTuple):
    """Marks a field or a part as new in a library format."""

    format: int
    default: Callable[[], Any]
    #: Whether the class saves and loads this field itself (`Converting`).
    converted: bool = False


class Removed(NamedTuple):
    """Marks a field that exists only in the snapshots of older library formats. Its class is `Converting`."""

    format: int


class Derived(NamedTuple):
    """Marks an attribute that is computed from the fields. Commands must not depend on anything else about it."""

    default: Callable[[], Any]


class Converting(Protocol):
    """The methods of a class with `Removed` or converted fields. Such a class cannot be used in a dict of parts.

    Digests hash the fields in memory, including the order of dicts. So a state that was loaded from an older format
    must equal the state that applied the log, in that order too.
    """

    def _save_field(self, name: str) -> Iterator[Iterable[Any]]:
        """Captures a field in short steps, while commands wait. Each step yields pieces of the field's value: dicts,
        lists or sets that add up to it, or the whole value for any other type. The pieces are consumed after commands
        have resumed, so they should be built lazily, from copies.
        """

    def _load_field(self, name: str, piece: Any) -> None:
        """Adds a piece of a field to an object that started with its defaults. Fields arrive in the order of their
        declaration, and may be split differently than they were saved.
        """

    def _finish_loading(self) -> Iterator[None]:
        """Builds `Derived` attributes in short steps, after the whole state has been read. Any class may define it."""


def changed_in(format: int) -> Callable[[T], T]:
    """Marks a class that behaves differently from this library format on."""

    def mark(cls: T) -> T:
        cls.__raftify_format__ = max(format, getattr(cls, "__raftify_format__", 1))
        return cls

    return mark


def added_in(format: int) -> Callable[[C], C]:
    """Marks a command that older library formats reject as unknown."""
    return _callable_in(range(format, NO_FORMAT))


def internal_from(format: int) -> Callable[[C], C]:
    """Marks a command that needs `INTERNAL_PREFIX` from this library format on."""
    return _callable_in(range(1, format))


def _callable_in(formats: range) -> Callable[[C], C]:
    def mark(command: C) -> C:
        command.formats = formats
        return command

    return mark


def prefix_for(formats: range | None, format: int) -> bytes:
    """Returns the prefix that a node's own call of a command needs in that library format."""
    return INTERNAL_PREFIX if formats is not None and format >= formats.stop else b""
