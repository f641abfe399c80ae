"""Proves from two types that widening a valid value (`converters.py`) gives a valid one.

An activation then skips its check. That decides the outcome for an invalid state, so accepting
further types needs a new library format.
"""

from typing import Any

import msgspec
from msgspec import inspect as seen

from ..codec.lossless import is_lossless
from ..types.defaults import is_constant_factory
from ..types.records import is_only_data
from ..types.type_info import flattened
from .converters import member_widening, source_fields
from .same_encoding import has_same_encoding


def stays_valid(old: seen.Type, new: seen.Type, version: int) -> bool:
    """Whether the conversion only moves values into new records, and adds valid defaults."""
    sources = flattened(old)
    targets = flattened(new)
    if set(map(type, targets)) - set(map(type, sources)) - {seen.NoneType}:
        return False  # a new member of the union could claim the encoding of an old value

    for source in sources:
        found = member_widening(source, targets)
        if found is None or not _member_stays_valid(source, found[0], version):
            return False
    return True


def _member_stays_valid(old: Any, new: Any, version: int) -> bool:
    if type(old) is not type(new):
        return False
    if isinstance(old, (seen.DataclassType, seen.StructType, seen.NamedTupleType)):
        return _record_stays_valid(old, new, version)
    if isinstance(old, (seen.ListType, seen.VarTupleType)):
        return stays_valid(old.item_type, new.item_type, version)
    if isinstance(old, seen.DictType):
        return old.key_type == new.key_type and stays_valid(old.value_type, new.value_type, version)
    if isinstance(old, seen.TupleType):
        return all(stays_valid(*pair, version) for pair in zip(old.item_types, new.item_types))
    if isinstance(old, seen.EnumType):
        return has_same_encoding(old, new, version)
    return bool(old == new)


def _record_stays_valid(old: Any, new: Any, version: int) -> bool:
    if not (is_only_data(old.cls) and is_only_data(new.cls)):
        return False

    sources = source_fields(old, new)
    for field in new.fields:
        source = sources.get(field.encode_name)
        if source is None:
            is_valid = is_lossless(field.type, _default_of(field))
        else:
            may_be_unset = not source.required and _has_no_default(source)
            is_valid = not may_be_unset and stays_valid(source.type, field.type, version)
        if not is_valid:
            return False
    return True


def _has_no_default(field: seen.Field) -> bool:
    return field.default is msgspec.NODEFAULT and field.default_factory is msgspec.NODEFAULT


def _default_of(field: seen.Field) -> Any:
    return field.default_factory() if is_constant_factory(field.default_factory) else field.default
