"""Names the enum members that a type rejects. The decoder sees only their values."""

import enum
from collections.abc import Iterable, Iterator
from typing import Any

from msgspec import inspect as seen

from ..._util.canonical import SETS
from ..types.declared_members import Members, members_held_as_values, members_in
from ..types.type_info import ModelType, flattened
from .compare import field_names
from .item_types import is_json, member_for, step_to, type_of_item


def unknown_members(info: seen.Type, value: Any, place: str = "", held_as_values: Members = ()) -> Iterator[str]:
    """Describes each one. `held_as_values` belongs to the enclosing field of a model."""
    if isinstance(value, enum.Enum):
        yield from _problems(info, value, place, held_as_values)
        return

    is_set = isinstance(value, SETS)
    container = member_for(info, [] if is_set else value)
    if container is None or is_json(container):
        return

    for key, item in _items_of(value):
        if isinstance(container, seen.DictType):
            yield from unknown_members(container.key_type, key, place, held_as_values)
        if isinstance(container, ModelType):
            held_as_values = members_held_as_values(container.cls).get(key, ())
        if (inner := type_of_item(container, [] if is_set else value, key)) is not None:
            step = "[…]" if is_set else step_to(value, key)
            yield from unknown_members(inner, item, place + step, held_as_values)


def _items_of(value: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(value, dict):
        return value.items()
    if isinstance(value, (list, tuple, *SETS)):
        return enumerate(value)
    return [(name, getattr(value, name, None)) for name in field_names(type(value)) or ()]


def _problems(info: seen.Type, member: enum.Enum, place: str, held_as_values: Members) -> Iterator[str]:
    types = [one for one in flattened(info) if not isinstance(one, seen.NoneType)]
    if not types or not all(isinstance(one, (seen.EnumType, seen.LiteralType)) for one in types):
        return

    names = {one.value: _name_of(one) for one in (*held_as_values, *members_in(info))}
    values = [value for one in types for value in _values_of(one)]
    if member.value not in values:
        at = f" at `{place:.200}`" if place else ""
        choices = ", ".join(names.get(value, repr(value)) for value in values)
        yield f"{_name_of(member)}{at} is not a value of its type; use one of {choices:.500}"


def _values_of(info: Any) -> Iterable[Any]:
    return info.values if isinstance(info, seen.LiteralType) else [one.value for one in info.cls]


def _name_of(member: enum.Enum) -> str:
    return f"{type(member).__name__}.{member.name}"
