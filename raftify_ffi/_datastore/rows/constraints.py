"""Finds the constraint violations in a decoded row, so that a change can keep the existing ones."""

from collections.abc import Hashable, Iterator
from typing import Any

import msgspec
from msgspec import inspect as seen

from ..._values.types.records import class_of
from ..._values.types.type_info import (
    COLLECTION_TYPES,
    SCALAR_NAMES,
    FrozenDictType,
    annotation_of,
    constraints,
    flattened,
)
from ..._values.types.type_text import SCALARS

#: The id of a type within the row's, and what is wrong with one of its values.
Violation = tuple[int, Hashable]


def violations(info: seen.Type, value: Any) -> Iterator[Violation]:
    """A container has one for each item that it has too many or too few. So it may change towards its limit."""
    member: Any = next((one for one in flattened(info) if type(value) is class_of_values(one)), None)
    if member is None:
        return
    if type(member) in SCALAR_NAMES:
        if constraints(member) and not _is_valid(member, value):
            yield id(member), repr(value)
        return

    if limits := constraints(member):
        too_short = range(len(value), limits.get("min_length", 0))
        too_long = range(len(value), limits.get("max_length", len(value)), -1)
        yield from ((id(member), length) for length in (*too_short, *too_long))
    if isinstance(member, seen.TypedDictType):
        yield from ((id(member), one.name) for one in member.fields if one.required and one.name not in value)
    for inner, item in _parts(member, value):
        yield from violations(inner, item)


def class_of_values(info: Any) -> Any:
    if type(info) in SCALAR_NAMES:
        return SCALARS[SCALAR_NAMES[type(info)]]
    if isinstance(info, FrozenDictType):
        return frozendict
    if isinstance(info, (seen.DictType, seen.TypedDictType)):
        return dict
    if isinstance(info, (seen.TupleType, seen.VarTupleType)):
        return tuple
    return class_of(info) if hasattr(info, "fields") else COLLECTION_TYPES.get(type(info))


def _is_valid(info: seen.Type, value: Any) -> bool:
    try:
        msgspec.convert(value, annotation_of(info))
    except msgspec.ValidationError:
        return False
    return True


def _parts(info: Any, value: Any) -> list[tuple[seen.Type, Any]]:
    if isinstance(info, seen.DictType):
        return [(info.key_type, key) for key in value] + [(info.value_type, item) for item in value.values()]
    if isinstance(info, seen.TupleType):
        return list(zip(info.item_types, value))
    if isinstance(info, seen.CollectionType):
        return [(info.item_type, item) for item in value]
    if isinstance(info, seen.TypedDictType):
        return [(one.type, value[one.name]) for one in info.fields if one.name in value]
    return [(one.type, getattr(value, one.name)) for one in info.fields]
