"""Flattens states to text by path, so that two can be compared and their first difference reported."""

import dataclasses
import datetime
import inspect
import re
from collections.abc import Container, Iterator, Mapping
from typing import Any, Final

import msgspec

from .. import Replicated
from .._context.moment import RESERVED_ATTRIBUTE
from .._util.models import is_model, model_field_names
from .._values.types.table_types import TableBacked
lazy from .._machine.base import Machine
lazy from .._model.store_interface import Store

#: The values in a state as text, by path.
State = dict[str, str]

#: Types whose repr describes the value completely.
_SCALAR_TYPES: Final = (str, bytes, int, float, complex, type(None))
#: The maximum number of characters shown for a value.
_MAX_VALUE_CHARS: Final = 200
#: The maximum depth to which nested objects are inspected.
_MAX_DEPTH: Final = 50


def without_addresses(text: str) -> str:
    """Strips the memory addresses from the reprs of functions, iterators and other objects."""
    return re.sub(r" at 0x[0-9a-fA-F]+", "", text)


def places(where: str, value: Any, deep: int = 0, skip: Container[tuple[type, str]] = ()) -> Iterator[tuple[str, str]]:
    """Yields the path and text of each value nested in `value`, except for the fields in `skip`.

    The order of a dict is significant, because later iteration depends on it. The order of a set is not.
    """
    if deep > _MAX_DEPTH:
        yield where, "…"
    elif type(value) in _SCALAR_TYPES:  # most values are, and the tests below are slow
        yield where, repr(value)
    elif isinstance(value, Replicated):
        for name, one in sorted(value.__dict__.items()):
            if name != RESERVED_ATTRIBUTE and (type(value), name) not in skip:
                yield from places(f"{where}.{name}", one, deep + 1, skip)
    elif isinstance(value, (set, frozenset)):
        yield where, "{" + ", ".join(sorted(_text(one, deep + 1) for one in value)) + "}"
    elif isinstance(value, Mapping):
        for key, one in value.items():
            yield from places(f"{where}[{key!r}]", one, deep + 1, skip)
        yield f"the order of {where}", repr([without_addresses(repr(key)) for key in value])
    elif isinstance(value, TableBacked):
        yield from ((where + value.label(key), repr(data)) for key, data in value.entries())
    elif isinstance(value, (list, tuple)):
        for number, one in enumerate(value):
            yield from places(f"{where}[{number}]", one, deep + 1, skip)
        yield f"the length of {where}", str(len(value))
    elif dataclasses.is_dataclass(value) and not isinstance(value, type):
        for field in dataclasses.fields(value):
            if (type(value), field.name) not in skip:
                yield from places(f"{where}.{field.name}", getattr(value, field.name, None), deep + 1, skip)
    elif is_model(type(value)):
        names = [name for name in model_field_names(type(value)) if (type(value), name) not in skip]
        for name in names:
            yield from places(f"{where}.{name}", getattr(value, name, None), deep + 1, skip)
        yield f"{where}.model_fields_set", repr(sorted(value.model_fields_set.intersection(names)))
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from places(f"{where}.{name}", getattr(value, name, None), deep + 1, skip)
    elif isinstance(value, datetime.datetime) and value.tzinfo is not None:
        yield where, value.isoformat()  # a restore turns ZoneInfo("UTC") into timezone.utc
    elif isinstance(value, _SCALAR_TYPES):
        yield where, repr(value)
    else:
        yield where, without_addresses(repr(value))


def _text(value: Any, deep: int) -> str:
    """Returns the text of a member of a set."""
    found = [text for _, text in places("", value, deep)]
    return found[0] if len(found) == 1 else repr(found)


def state_of_object(state: Replicated, name: str = "", skip: Container[tuple[type, str]] = ()) -> State:
    """Returns the fields of a `Replicated` object by path. `name` replaces the class name in the paths."""
    return dict(places(name or type(state).__name__, state, 0, skip))


def stored_state(store: Store) -> State | None:
    """Returns None unless the store has the state of a datastore. No row is decoded, because releases may differ in that."""
    values = store.stored_values() if isinstance(store, Machine) else None
    if values is None:
        return None
    return dict(place for where, value in values.items() for place in places(where, value))


def difference(mine: State, theirs: State, here: str, there: str) -> str:
    """Describes the first difference between two states, or returns an empty string."""
    for place in [*mine, *(place for place in theirs if place not in mine)]:
        one, other = mine.get(place, "missing"), theirs.get(place, "missing")
        if one != other:
            one, other = contrasted(one, other)
            return f"{place} is {one} {here}, but {other} {there}"
    return ""


def contrasted(one: str, other: str) -> tuple[str, str]:
    """Shortens two long strings to the region around their first difference."""
    if max(len(one), len(other)) <= _MAX_VALUE_CHARS:
        return one, other
    same = next((at for at, (mine, its) in enumerate(zip(one, other)) if mine != its), min(len(one), len(other)))
    begin = max(0, same - _MAX_VALUE_CHARS // 2)
    end = begin + _MAX_VALUE_CHARS
    return _cut(one, begin, end), _cut(other, begin, end)


def _cut(text: str, begin: int, end: int) -> str:
    return f"{'…' if begin else ''}{text[begin:end]}{'…' if len(text) > end else ''}"


async def snapshot_of(store: Store | Any) -> bytes:
    """Returns the whole snapshot of a byte-level store."""
    data = store.snapshot()
    if inspect.isawaitable(data):
        data = await data
    if hasattr(data, "__aiter__"):
        return b"".join([bytes(chunk) async for chunk in data])
    return _joined(data)


def _joined(data: Any) -> bytes:
    return bytes(data) if isinstance(data, (bytes, bytearray, memoryview)) else b"".join(map(bytes, data))


async def state_of(store: Any) -> State:
    if isinstance(store, Replicated):
        return state_of_object(store)
    return _of_snapshot(store, await snapshot_of(store))


def state_at_once(store: Any) -> State | None:
    """Returns the state without waiting, or None if the store's snapshot has to be awaited."""
    if isinstance(store, Replicated):
        return state_of_object(store)
    data = store.snapshot()
    if inspect.iscoroutine(data):
        data.close()
        return None
    if inspect.isawaitable(data) or hasattr(data, "__aiter__"):
        return None
    return _of_snapshot(store, _joined(data))


def _of_snapshot(store: Any, data: bytes) -> State:
    return {f"{type(store).__name__}.snapshot()": repr(data)}


def first_difference(states: dict[int, State]) -> str:
    """Describes the first difference between the nodes' states, given by node id, or returns an empty string."""
    (first, mine), *others = states.items()
    for node_id, theirs in others:
        if found := difference(mine, theirs, f"on node {first}", f"on node {node_id}"):
            return found
    return ""
