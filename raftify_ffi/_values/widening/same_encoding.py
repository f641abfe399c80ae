"""Proves from two types that widening a value (`converters.py`) would not change its encoding.

A table then keeps its rows. That decides the bytes of a state, so accepting further types needs a
new library format.
"""

import enum
from typing import Any, Final

from msgspec import inspect as seen
from msgspec import msgpack

from ..types.additions import marked_fields
from ..types.records import class_of, is_only_data
from ..types.renamed_types import stored_keys
from ..types.type_info import flattened
from .converters import member_widening

_CHOICES: Final = (seen.EnumType, seen.LiteralType)


def has_same_encoding(old: seen.Type, new: seen.Type, version: int) -> bool:
    """Whether `new` is wider, and has the same bytes for each old value in this class version."""
    sources = flattened(old)
    targets = flattened(new)

    # An int beyond 64 bits is stored as text, which a new member of the union could claim.
    added = set(map(type, targets)) - set(map(type, sources)) - {seen.NoneType, seen.FloatType}
    if added and any(isinstance(one, seen.IntType) for one in sources):
        return False

    for source in sources:
        found = member_widening(source, targets)
        if found is None or not _is_same_member(source, found[0], version):
            return False
    return True


def _is_same_member(old: Any, new: Any, version: int) -> bool:
    if isinstance(old, _CHOICES):
        return old == new or not _has_unlisted_values(old)
    if type(old) is not type(new):
        return False

    if hasattr(old, "fields"):
        return _is_same_record(old, new, version)
    if isinstance(old, (seen.SetType, seen.FrozenSetType)):
        return _is_same_key(old.item_type, new.item_type, version)
    if isinstance(old, seen.CollectionType):
        return has_same_encoding(old.item_type, new.item_type, version)
    if isinstance(old, seen.DictType):
        has_same_keys = _is_same_key(old.key_type, new.key_type, version)
        return has_same_keys and has_same_encoding(old.value_type, new.value_type, version)
    if isinstance(old, seen.TupleType):
        return all(has_same_encoding(*pair, version) for pair in zip(old.item_types, new.item_types))
    return True


def _has_unlisted_values(kind: Any) -> bool:
    """An enum with its own `_missing_` may have them."""
    if not isinstance(kind, seen.EnumType):
        return False
    return any("_missing_" in vars(base) for base in kind.cls.__mro__ if base is not enum.Enum)


def _is_same_key(old: seen.Type, new: seen.Type, version: int) -> bool:
    """Different keys could become equal in another record class."""
    nesting = ("fields", "item_type", "item_types")
    is_flat = not any(hasattr(one, name) for one in flattened(old) for name in nesting)
    return (is_flat or old == new) and has_same_encoding(old, new, version)


def _is_same_record(old: Any, new: Any, version: int) -> bool:
    if isinstance(old, seen.TypedDictType) and old != new:
        return False  # a conversion orders its keys as they are declared
    if not (is_only_data(old.cls) and is_only_data(new.cls)) or _struct_options(old) != _struct_options(new):
        return False

    # A later release replays this activation, and must decide alike.
    later = {name for name, (_, since) in marked_fields(class_of(new)).items() if since > version}
    fields = [field for field in new.fields if field.name not in later]
    new_keys = stored_keys(new)
    if list(stored_keys(old).values()) != [new_keys[field.encode_name] for field in fields]:
        return False

    for before, after in zip(old.fields, fields):
        # A row may lack a field that has a default.
        if not before.required and not _has_same_default(before, after):
            return False
        if not has_same_encoding(before.type, after.type, version):
            return False
    return True


def _struct_options(record: Any) -> tuple[Any, ...]:
    if not isinstance(record, seen.StructType):
        return ()
    config = class_of(record).__struct_config__
    return config.tag_field, config.array_like, config.forbid_unknown_fields


def _has_same_default(old: seen.Field, new: seen.Field) -> bool:
    if old.required != new.required or old.default_factory is not new.default_factory:
        return False
    if old.default is new.default:
        return True
    try:
        return msgpack.encode(old.default) == msgpack.encode(new.default)
    except TypeError, ValueError, OverflowError:
        return False
