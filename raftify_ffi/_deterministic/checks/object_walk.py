"""Visits a bounded number of the objects in a state. Of a large container, it visits the oldest and the newest items.

It handles all the objects at one place together, such as the `labels` of every parcel, because commands wait meanwhile.
"""

import enum
import functools
import inspect
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple

from ..._classes.definition.replicated import Replicated, layout_of
from ..._context.moment import attributes_of
from ..._values.codec.compare import field_names, is_frozen

_MAX_OBJECTS: Final = 12_000
_MAX_OBJECTS_PER_PLACE: Final = 1_000
#: A field's share of the objects suffices for this many full places.
_PLACES_PER_FIELD: Final = 4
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


class Group(NamedTuple):
    """Objects of one class at one place."""

    place: Place
    cls: type[Any]
    #: As with `os.walk`, you can remove objects from this list to skip what they contain.
    objects: list[Any]


def groups_in_state(state: Any) -> Iterator[Group]:
    """Yields the objects in the application's fields that are mutable, or may contain mutable ones.

    Each field of the root class gets an equal share of them.
    """
    cls: Any = type(state)
    fields = list(_fields_of(cls, [state], cls.__name__))
    for place, values in fields:
        share = _MAX_OBJECTS // len(fields)
        width = min(_MAX_OBJECTS_PER_PLACE, max(2, share // _PLACES_PER_FIELD))
        yield from _walk(place, values, share, width)


def objects_in_state(state: Any) -> Iterator[tuple[Place, Any]]:
    return ((group.place, value) for group in groups_in_state(state) for value in group.objects)


def objects_within(values: Iterable[Any]) -> Iterator[Any]:
    """Yields these objects and their contents."""
    groups = _walk(Place("", object, ""), list(values), _MAX_OBJECTS, _MAX_OBJECTS)
    return chain.from_iterable(group.objects for group in groups)


@functools.lru_cache(maxsize=256)
def is_mutable(cls: Any) -> bool:
    """Returns whether the class's objects themselves can change, whatever they contain."""
    if issubclass(cls, (*_MUTABLE_CONTAINERS, Replicated)):
        return True
    return field_names(cls) is not None and not issubclass(cls, enum.Enum) and not is_frozen(cls)


def _walk(place: Place, values: list[Any], budget: int, width: int) -> Iterator[Group]:
    """Ends after about `budget` objects, of which each place has at most `width`."""
    pending = deque(_groups_of(place, values))
    while pending and budget > 0:
        group = pending.popleft()
        budget -= len(group.objects)
        yield group
        for inner_place, inner_values in _children(group, width):
            pending += _groups_of(inner_place, inner_values)


def _groups_of(place: Place, values: list[Any]) -> Iterator[Group]:
    classes: Any = dict.fromkeys(map(type, values))
    for cls in classes:
        if is_mutable(cls) or issubclass(cls, tuple) or _record_fields(cls):
            yield Group(place, cls, [value for value in values if type(value) is cls])


def _children(group: Group, width: int) -> Iterator[tuple[Place, list[Any]]]:
    place, objects = group.place, group.objects
    cls: Any = group.cls
    if issubclass(cls, (dict, list, tuple)):
        containers: Iterable[Any] = map(dict.values, objects) if issubclass(cls, dict) else objects
        items = chain.from_iterable(one if len(one) <= 2 else _from_both_ends(one) for one in containers)
        yield place._replace(path=f"{place.path}[…]"), list(islice(items, width))
    elif issubclass(cls, Replicated):
        yield from _fields_of(cls, objects, place.path)
    else:
        is_below_hook = place.is_below_hook or hasattr(cls, "__post_init__")
        for name in _record_fields(cls):
            inner = Place(f"{place.path}.{name}", place.owner, place.field, is_below_hook)
            yield inner, list(map(getattr, objects, repeat(name), repeat(None)))


def _from_both_ends(items: Any) -> Iterator[Any]:
    return islice(chain.from_iterable(zip(items, reversed(items))), len(items))


def _fields_of(cls: Any, owners: list[Any], path: str) -> Iterator[tuple[Place, list[Any]]]:
    attributes = list(map(attributes_of, owners))
    for name in _application_fields(cls):
        yield Place(f"{path}.{name}", cls, name), [one.get(name) for one in attributes]


@functools.lru_cache(maxsize=256)
def _record_fields(cls: Any) -> tuple[str, ...]:
    return () if issubclass(cls, enum.Enum) else field_names(cls) or ()


@functools.lru_cache(maxsize=256)
def _application_fields(cls: Any) -> tuple[str, ...]:
    """Returns the application's parts, and its fields that can hold mutable objects."""
    layout = layout_of(cls)
    names = [name for name, kind in layout.fields.items() if not kind.fixed and name not in layout.tables]
    names += layout.parts

    # A base class may have no layout yet, and computing one would block the event loop.
    of_library = [
        inspect.get_annotations(base) for base in cls.__mro__ if base.__module__.partition(".")[0] == _LIBRARY
    ]
    return tuple(name for name in names if not any(name in annotations for annotations in of_library))
