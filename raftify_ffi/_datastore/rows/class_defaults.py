"""Gives dataclass instances the defaults that only their class holds.

msgspec decodes a dataclass without the attributes that its data lacks, and lets the class supply them. Neither `vars` nor
msgspec's encoder sees those.
"""

import dataclasses
from collections.abc import Callable
from typing import Any

from msgspec import UNSET
from msgspec import inspect as seen

from ..._values.codec.validation import contents
from ..._values.types.records import class_of
from ..._values.types.type_info import flattened
from .constraints import class_of_values

Assign = Callable[[Any], None]


def _class_defaults(cls: type[Any]) -> dict[str, Any]:
    """A field with a slot or a factory has none."""
    if not (dataclasses.is_dataclass(cls) and cls.__dictoffset__):
        return {}
    return {one.name: one.default for one in dataclasses.fields(cls) if getattr(cls, one.name, None) is one.default}


def assign_class_defaults(value: Any) -> bool:
    """Handles the instances within any value. Returns whether one has lacked an attribute."""
    has_assigned = False
    for cls, found in contents(value):
        for name, default in _class_defaults(cls).items():
            for one in found:
                has_assigned |= name not in vars(one)
                vars(one).setdefault(name, default)
    return has_assigned


def default_assigner(info: seen.Type) -> Assign | None:
    """Returns a much faster function for the decoded values of one type, or None if they cannot lack an attribute."""
    members = flattened(info)
    by_class = {class_of_values(one): assign for one in members if (assign := _of_member(one))}
    if len(members) == 1 or not by_class:
        return next(iter(by_class.values()), None)

    def assign_in_union(value: Any) -> None:
        if assign := by_class.get(type(value)):
            assign(value)

    return assign_in_union


def _of_member(info: Any) -> Assign | None:
    if isinstance(info, seen.DictType):  # a key cannot be a dataclass
        assign = _of_items(info.value_type)
        return assign and (lambda value: assign(value.values()))
    if isinstance(info, seen.CollectionType):
        return _of_items(info.item_type)
    if isinstance(info, seen.TupleType):
        return _of_parts(dict(enumerate(info.item_types)), tuple.__getitem__, {})

    fields = {one.name: one.type for one in getattr(info, "fields", ())}
    if isinstance(info, seen.TypedDictType):
        return _of_parts(fields, dict.get, {})
    return _of_parts(fields, getattr, _class_defaults(class_of(info))) if fields else None


def _of_items(info: seen.Type) -> Assign | None:
    assign = default_assigner(info)

    def assign_in_items(items: Any) -> None:
        assert assign is not None
        for item in items:
            assign(item)

    return assign and assign_in_items


def _of_parts(types: dict[Any, seen.Type], get: Callable[[Any, Any], Any], defaults: dict[str, Any]) -> Assign | None:
    inner = [(key, assign) for key, info in types.items() if (assign := default_assigner(info))]
    names = frozenset(defaults)

    def assign_in_parts(value: Any) -> None:
        if names and not value.__dict__.keys() >= names:
            value.__dict__.update(defaults | value.__dict__)
        for key, assign in inner:
            part = get(value, key)
            if part is not None and part is not UNSET:  # it may be absent
                assign(part)

    return assign_in_parts if inner or defaults else None
