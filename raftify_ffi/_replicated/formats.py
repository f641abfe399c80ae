"""The library format: the version of the library's own parts, such as `Timed` and the kit.

Users' classes embed these parts, so the parts cannot use the class version. They use the cluster-wide
library format instead, which rises once every member supports the next one. One class serves all formats:

- A field is added with `Annotated[int, Added(2, int)]`. Snapshots in older formats leave it out, and loading
  one gives the field its default. Commands must not change it in an older format.
- A command is added with `@added_in(2)`, or hidden from callers with `@internal_from(2)`.
- A command that changes its behaviour branches on `self.raft._format`.

A field that users mark with `Since` works the same way: in the versions that lack it, it counts as `Added(NO_FORMAT, …)`.

The hash of a class version always describes format 1, so members on different releases agree on it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from .methods import Command

C = TypeVar("C", bound=Command[Any, Any, Any])

NEWEST_FORMAT: Final = 2
#: The format of a field that no library format has.
NO_FORMAT: Final = 1 << 32
#: Precedes a call that a node makes on its own behalf. Nodes reject it from clients. MessagePack never uses C1.
INTERNAL_PREFIX: Final = b"\xc1raftify"


class Added(NamedTuple):
    """Marks a field as new in a library format."""

    format: int
    default: Callable[[], Any]


def added_in(format: int) -> Callable[[C], C]:
    """Marks a command that older library formats reject as unknown."""
    return _callable_in(range(format, NEWEST_FORMAT + 1))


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
