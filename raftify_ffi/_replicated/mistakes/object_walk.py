"""Visits a bounded number of the objects in a state. Of a large container, it visits the oldest and the newest items."""

from __future__ import annotations

import enum
import functools
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from ..codec.compare import field_names, is_frozen
from ..context import attributes_of
from ..definition.replicated import Replicated, layout_of

_MAX_VISITS: Final = 12_000
_MAX_ITEMS_PER_END: Final = 500
_MAX_DEPTH: Final = 32
_MUTABLE_CONTAINERS: Final = (dict, list, set, bytearray)
_LIBRARY: Final = __name__.partition(".")[0]


class Place(NamedTuple):
    #: Such as `Depot.parcels[…].labels`. It has no keys, because they may be secrets.
    path: str
    #: The innermost `Replicated` class on the path, and its field.
    owner: type[Any]
    field: str
    #: Whether it is within a record with `__post_init__`, which a restore runs again.
    is_below_hook: bool = False


def objects_in_state(state: Any) -> Iterator[tuple[Place, Any]]:
    """Yields the values in the application's fields. Each field of the root class gets an equal share of the visits."""
    fields = list(_fields_of(state, type(state).__name__))
    for place, value in fields:
        yield from islice(_walk(place, value), _MAX_VISITS // len(fields))


def objects_within(values: Iterable[Any]) -> Iterator[Any]:
    """Yields these values, and what they contain."""
    walks = (_walk(Place("", object, ""), value) for value in values)
    return (value for _, value in islice(chain.from_iterable(walks), _MAX_VISITS))


def is_mutable(value: Any) -> bool:
    """Returns whether the object itself can change, whatever it contains."""
    cls: Any = type(value)
    return _is_mutable_class(cls)


@functools.lru_cache(maxsize=256)
def _is_mutable_class(cls: Any) -> bool:
    if issubclass(cls, (*_MUTABLE_CONTAINERS, Replicated)):
        return True
    return field_names(cls) is not None and not issubclass(cls, enum.Enum) and not is_frozen(cls)


def _walk(place: Place, value: Any) -> Iterator[tuple[Place, Any]]:
    stack: list[Iterator[tuple[Place, Any]]] = [iter([(place, value)])]
    while stack:
        found = next(stack[-1], None)
        if found is None:
            stack.pop()
        else:
            yield found
            if len(stack) < _MAX_DEPTH:
                stack.append(_children(*found))


def _children(place: Place, value: Any) -> Iterator[tuple[Place, Any]]:
    if isinstance(value, (dict, list, tuple)):
        inner = Place(f"{place.path}[…]", place.owner, place.field, place.is_below_hook)
        for item in _from_both_ends(value.values() if isinstance(value, dict) else value):
            yield inner, item
    elif isinstance(value, Replicated):
        yield from _fields_of(value, place.path)
    else:
        cls: Any = type(value)
        for name in _record_fields(cls):
            is_below_hook = place.is_below_hook or hasattr(cls, "__post_init__")
            yield Place(f"{place.path}.{name}", place.owner, place.field, is_below_hook), getattr(value, name, None)


def _from_both_ends(items: Any) -> Iterator[Any]:
    alternating = chain.from_iterable(zip(items, reversed(items)))
    return islice(alternating, min(len(items), 2 * _MAX_ITEMS_PER_END))


def _fields_of(owner: Any, path: str) -> Iterator[tuple[Place, Any]]:
    attributes = attributes_of(owner)
    cls: Any = type(owner)
    for name in _application_fields(cls):
        if name in attributes:
            yield Place(f"{path}.{name}", cls, name), attributes[name]


@functools.lru_cache(maxsize=256)
def _record_fields(cls: Any) -> tuple[str, ...]:
    return () if issubclass(cls, enum.Enum) else field_names(cls) or ()


@functools.lru_cache(maxsize=256)
def _application_fields(cls: Any) -> tuple[str, ...]:
    """Returns the application's parts, and its fields that can hold mutable objects."""
    layout = layout_of(cls)
    names = [name for name, kind in layout.fields.items() if not kind.fixed and name not in layout.tables]
    names += layout.parts

    bases = [base for base in cls.__mro__ if issubclass(base, Replicated) and base is not Replicated]
    of_library = [layout_of(base).attributes for base in bases if base.__module__.partition(".")[0] == _LIBRARY]
    return tuple(name for name in names if not any(name in attributes for attributes in of_library))
