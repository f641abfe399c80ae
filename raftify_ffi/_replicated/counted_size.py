"""The size of the library's own parts, which they count as they change. It is the same on every node.

Tables and `Sizes` are found by their type. A part lists its other containers in `_UNMEASURED`, so that no walk enters
them, and accounts for them in a `Sizes` attribute or in a method `_own_size`. Each base class may have its own list and
method, because an application's class may combine several of the kit's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any

from .replicated import Replicated, layout_of
from .table.byte_table import TableBacked


class Sizes:
    """The bytes that some plain containers need, by the name of a queue or a lease."""

    __slots__ = ("by_name", "size")

    def __init__(self) -> None:
        self.by_name: dict[str, int] = {}
        self.size = 0

    def add(self, name: str, size: int) -> None:
        """Adds bytes, or subtracts them if `size` is negative."""
        self.size += size
        if total := self.by_name.pop(name, 0) + size:
            self.by_name[name] = total

    def size_with_prefix(self, prefix: str) -> int:
        return sum([size for name, size in self.by_name.items() if name.startswith(prefix)])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Sizes) and self.by_name == other.by_name

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<Sizes of {self.size:,} bytes>"


def text_size(*values: object) -> int:
    """Returns the most bytes that the contents of strings and bytes need. An application's command can pass any value."""
    size = 0
    for value in values:
        if isinstance(value, str):
            size += len(value) if value.isascii() else 4 * len(value)
        elif isinstance(value, bytes):
            size += len(value)
    return size


def unmeasured(cls: type[Any]) -> set[str]:
    return {name for base in cls.__mro__ for name in vars(base).get("_UNMEASURED", ())}


def own_sizes(cls: type[Any]) -> list[Callable[[Any], int]]:
    return [vars(base)["_own_size"] for base in cls.__mro__ if "_own_size" in vars(base)]


def size_reader(state: Replicated) -> Callable[[Replicated], int] | None:
    """Returns a function that adds up the size of any state of this class, or None if it has fields that need a walk."""
    try:
        terms = list(_terms(state, ""))
    except _NeedsWalk:
        return None
    return lambda state: sum([term(state) for term in terms])


class _NeedsWalk(Exception):
    pass


def _terms(part: Replicated, path: str) -> Iterator[Callable[[Any], int]]:
    """Yields the functions that read each size from the whole state. `path` is empty, or ends with a dot."""
    layout = layout_of(type(part))
    for own_size in own_sizes(type(part)):
        yield _applied_to(attrgetter(path[:-1]), own_size) if path else own_size
    for name in layout.attributes - unmeasured(type(part)):
        value = vars(part).get(name)
        if isinstance(value, (TableBacked, Sizes)):
            yield _size_in(attrgetter(f"{path}__dict__"), name)  # a `DictField` would unpack its table
        elif isinstance(value, Replicated):
            yield from _terms(value, f"{path}{name}.")
        elif name in layout.parts or (name in layout.fields and layout.fields[name].annotation not in (int, float)):
            raise _NeedsWalk


def _size_in(attributes: Callable[[Any], Any], name: str) -> Callable[[Any], int]:
    return lambda state: attributes(state)[name].size


def _applied_to(find: Callable[[Any], Any], own_size: Callable[[Any], int]) -> Callable[[Any], int]:
    return lambda state: own_size(find(state))
