"""Finds the declared types within a value that has not been validated."""

from typing import Any

import msgspec
from msgspec import inspect as seen

from ..types.json_type import JsonType
from ..types.records import class_of
from ..types.type_info import ModelType, bare
from .compare import is_model_class


def is_json(info: seen.Type) -> bool:
    return isinstance(getattr(info, "cls", None), JsonType)


def _is_array(info: Any) -> bool:
    arrays = (seen.CollectionType, seen.TupleType, seen.NamedTupleType)
    return isinstance(info, arrays) or getattr(info, "array_like", False)


def member_for(info: seen.Type, value: Any) -> Any:
    """Returns the member of a union that would decode the value. Only tags distinguish two maps, or two arrays."""
    info = bare(info)
    if isinstance(info, seen.UnionType):
        return next(filter(None, (member_for(one, value) for one in info.types)), None)
    if is_json(info):
        return info

    if isinstance(value, msgspec.Struct):
        config = value.__struct_config__
        has_other_tag = config.tag is not None and getattr(info, "tag", None) not in (None, config.tag)
        is_array = config.array_like
    else:
        is_tagged_model = isinstance(info, ModelType) and info.tag is not None
        has_other_tag = is_tagged_model and is_model_class(type(value)) and not isinstance(value, class_of(info))
        is_array = isinstance(value, (list, tuple))

    is_container = _is_array(info) or isinstance(info, seen.DictType) or hasattr(info, "fields")
    return info if is_container and _is_array(info) == is_array and not has_other_tag else None


def type_of_item(info: Any, value: Any, key: Any) -> seen.Type | None:
    if isinstance(info, seen.DictType):
        return info.value_type
    if isinstance(info, seen.CollectionType):
        return info.item_type
    if isinstance(value, (list, tuple)):
        types = info.item_types if isinstance(info, seen.TupleType) else [one.type for one in info.fields]
        return types[key] if key < len(types) else None

    is_encoded_name = isinstance(value, dict)
    fields = getattr(info, "fields", ())
    return next((one.type for one in fields if key == (one.encode_name if is_encoded_name else one.name)), None)


def step_to(value: Any, key: Any) -> str:
    """Returns how an expression reaches an item, for messages."""
    return f"[{key!r}]" if isinstance(value, (dict, list, tuple)) else f".{key}"
