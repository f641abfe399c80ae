"""Converts the stored scalars within the stand-ins of `exact_decoding.py` (`converted_types.py`)."""

import dataclasses
from typing import Any, Final

import msgspec
from msgspec import inspect as seen

from ..types.converted_types import ConvertedType, Load, scalar_loader
from ..types.records import class_of
from ..types.type_info import all_types, flattened

#: The class attribute in which the stand-in for a record keeps the real class.
REAL_CLASS_ATTRIBUTE: Final = "__stands_in_for__"


def stand_in_loader(info: seen.Type) -> Load:
    """Returns the function for the decoded values of a type. It changes records in place."""
    if not any(isinstance(one, ConvertedType) for one in all_types(info)):
        return _unchanged

    members = flattened(info)
    load_scalar = scalar_loader(members) or _unchanged
    containers = {_class_of(one): load for one in members if (load := _container_loader(one)) is not None}

    def load_member(value: Any) -> Any:
        cls = type(value)
        return containers.get(getattr(cls, REAL_CLASS_ATTRIBUTE, dict if cls is frozendict else cls), load_scalar)(
            value
        )

    return load_member


def _unchanged(value: Any) -> Any:
    return value


def _class_of(info: Any) -> Any:
    if isinstance(info, (seen.DictType, seen.TypedDictType)):
        return dict
    if hasattr(info, "fields"):
        return class_of(info)
    return {seen.ListType: list, seen.SetType: set, seen.FrozenSetType: frozenset}.get(type(info), tuple)


def _container_loader(info: Any) -> Load | None:
    if isinstance(info, seen.CollectionType):
        load = stand_in_loader(info.item_type)
        return lambda items: type(items)(map(load, items))
    if isinstance(info, seen.DictType):
        load_key, load = stand_in_loader(info.key_type), stand_in_loader(info.value_type)
        return lambda entries: type(entries)(zip(map(load_key, entries), map(load, entries.values())))
    if isinstance(info, (seen.TupleType, seen.NamedTupleType)):
        types = info.item_types if isinstance(info, seen.TupleType) else [one.type for one in info.fields]
        loads = list(map(stand_in_loader, types))
        return lambda items: tuple.__new__(type(items), [load(item) for load, item in zip(loads, items)])
    if not hasattr(info, "fields"):
        return None

    fields = {one.name: stand_in_loader(one.type) for one in info.fields}
    if isinstance(info, seen.TypedDictType):
        return lambda entries: {name: fields[name](item) for name, item in entries.items()}
    return lambda record: _load_record(record, list(fields.values()))


def _load_record(record: Any, loads: list[Load]) -> Any:
    """A stand-in begins with the record's fields, under any names."""
    is_struct = isinstance(record, msgspec.Struct)
    names = record.__struct_fields__ if is_struct else [one.name for one in dataclasses.fields(record)]
    for name, load in zip(names, loads):
        setattr(record, name, load(getattr(record, name)))
    return record
