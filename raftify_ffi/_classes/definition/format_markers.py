"""How the library's own parts declare what a library format has changed (`_formats.py`).

- A field or a part is added with `Annotated[int, Added(2, int)]`. Snapshots in older formats leave it out, and loading
  one gives it its default. Commands must not change it in an older format, unless it replaces a removed field.
- A field is replaced by marking it `Removed(2)`. Objects no longer have it: in every format they hold only the new
  fields, and convert them for older snapshots (`Converting`). Raising the format therefore moves no data.
- A field is held in another form than snapshots have with `Added(format, factory, converted=True)` (`Converting`).
  For a `dict[str, V]`, the annotation `OrderedTable[str, V]` is enough.
- An index over other fields is marked `Derived(factory)`. It is neither stored nor hashed, and
  `Replicated._finish_loading` rebuilds it.
- A command is added with `@added_in(2)`, or hidden from callers with `@internal_from(2)`. `@internal_in(3)` does both.
- A command that changes its behaviour compares `self.raft._format` with a constant that names the change.

A field that users mark with `Since` works the same way: in the versions that lack it, it counts as `Added(NO_FORMAT, …)`.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from ..._formats import NO_FORMAT
from .methods import Command


class Added(NamedTuple):
    """Marks a field or a part as new in a library format."""

    format: int
    default: Callable[[], Any]
    #: Whether the class saves and loads this field itself (`Converting`).
    converted: bool = False


class Removed(NamedTuple):
    """Marks a field that exists only in the snapshots of older library formats. Its class is `Converting`."""

    format: int
    #: The format that added it.
    since: int = 1


class Derived(NamedTuple):
    """Marks an attribute that is computed from the fields. Commands must not depend on anything else about it."""

    default: Callable[[], Any]


class Converting(Protocol):
    """The methods of a class with `Removed` or converted fields.

    Digests hash the fields in memory, including the order of plain dicts. So a state that was loaded from an older format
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


def added_in[C: Command[Any, Any, Any]](format: int) -> Callable[[C], C]:
    """Marks a command that older library formats reject as unknown."""
    return _callable_in(range(format, NO_FORMAT))


def internal_from[C: Command[Any, Any, Any]](format: int) -> Callable[[C], C]:
    """Marks a command that needs `INTERNAL_PREFIX` from this library format on."""
    return _callable_in(range(1, format))


def internal_in[C: Command[Any, Any, Any]](format: int) -> Callable[[C], C]:
    """Marks a command that is new in this library format, and always needs `INTERNAL_PREFIX`."""
    return _callable_in(range(format, format))


def _callable_in[C: Command[Any, Any, Any]](formats: range) -> Callable[[C], C]:
    def mark(command: C) -> C:
        command.formats = formats
        return command

    return mark
