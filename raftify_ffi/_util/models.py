"""Reads and creates instances of pydantic models, without importing pydantic and without running their code.

A model is stored as a map of its fields, sorted by name. If some of them are not in `model_fields_set`, the key
`UNSET_KEY` follows with their sorted names.
"""

import enum
import functools
import sys
import typing
from collections.abc import Callable
from typing import Any, Final

#: No field has this name, because pydantic does not allow a leading underscore.
UNSET_KEY: Final = "__unset__"
#: The key with the name of a model's class, in a union whose models have no field that tells them apart.
MODEL_KEY: Final = "__model__"
#: The field that holds the extra attributes of a model with `extra="allow"`. It has the name of pydantic's property.
EXTRA_FIELD: Final = "model_extra"
#: The slot that holds `model_fields_set`.
FIELDS_SET_SLOT: Final = "__pydantic_fields_set__"

_Builder = Callable[[Any, dict[str, Any], set[str]], Any]

_assign: Final = object.__setattr__


def is_model(cls: Any) -> bool:
    """Returns whether this is a subclass of pydantic 2's `BaseModel`."""
    return isinstance(cls, type) and any(FIELDS_SET_SLOT in vars(base) for base in cls.__mro__)


@functools.lru_cache(maxsize=1024)
def _sorted_names(cls: Any) -> tuple[str, ...]:
    return tuple(sorted(cls.model_fields))


def allows_extra(cls: Any) -> bool:
    return bool(cls.model_config.get("extra") == "allow")


def model_field_names(cls: Any) -> tuple[str, ...]:
    """Returns the attributes that are stored, in the order of their declaration."""
    return (*cls.model_fields, EXTRA_FIELD) if allows_extra(cls) else tuple(cls.model_fields)


def model_tag(cls: Any) -> str:
    """Returns the value of `MODEL_KEY`. A class that has been renamed declares its old name in that attribute."""
    return str(vars(cls).get(MODEL_KEY, cls.__name__))


def generic_origin(cls: Any) -> Any:
    """Returns `Page` for the model `Page[str]`, and any other class as it is."""
    metadata = getattr(cls, "__pydantic_generic_metadata__", None)
    return (metadata and metadata["origin"]) or cls


def unset_names(model: Any) -> list[str]:
    """Returns the sorted names of the fields that are not in `model_fields_set`."""
    cls: Any = type(model)
    fields_set = model.__pydantic_fields_set__
    return [name for name in _sorted_names(cls) if name not in fields_set]


def stored_entries(model: Any) -> dict[str, Any]:
    """Returns the map that stands for a model. Raises `TypeError` if the model lacks a field."""
    cls: Any = type(model)
    names = _sorted_names(cls)
    attributes = model.__dict__
    fields_set = model.__pydantic_fields_set__

    entries = {}
    try:
        for name in names:
            entries[name] = attributes[name]
    except KeyError as error:
        raise TypeError(f"{cls.__name__}.{error.args[0]} has no value; give it one") from None

    if not fields_set.issuperset(names):
        entries[UNSET_KEY] = sorted(entries.keys() - fields_set)
    return entries


def undeclared_attributes(model: Any) -> dict[str, Any]:
    """Returns the attributes that pydantic keeps outside of `__dict__`, and that are not stored."""
    extra = model.__pydantic_extra__
    if extra and allows_extra(type(model)):
        extra = None
    return {**(extra or {}), **(model.__pydantic_private__ or {})}


def is_pydantic_zone(zone: Any) -> bool:
    """Returns whether this is a fixed offset that pydantic has parsed."""
    return type(zone) is getattr(sys.modules.get("pydantic_core"), "TzInfo", None)


def is_pydantic_utc(zone: Any) -> bool:
    """Returns whether this is the time zone that pydantic gives a time that it has parsed in UTC."""
    return is_pydantic_zone(zone) and not zone.utcoffset(None)


def new_model(cls: Any, fields: dict[str, Any], fields_set: set[str]) -> Any:
    """Creates a model that owns both containers. `fields` has all its fields, in the order of their declaration."""
    model = object.__new__(cls)
    _assign(model, "__dict__", fields)
    _assign(model, FIELDS_SET_SLOT, fields_set)
    _assign(model, "__pydantic_extra__", None)
    _assign(model, "__pydantic_private__", None)
    return model


@functools.lru_cache(maxsize=1024)
def model_builder(cls: Any) -> _Builder:
    """Returns `new_model`, or the variant that this class needs."""
    build = new_model
    if cls.__pydantic_root_model__:
        build = _new_root_model
    elif allows_extra(cls):
        build = _new_model_with_extra

    members = _member_defaults(cls) if cls.model_config.get("use_enum_values") else {}
    return functools.partial(_with_member_defaults, build, members) if members else build


def _new_root_model(cls: Any, fields: dict[str, Any], fields_set: set[str]) -> Any:
    model = object.__new__(cls)
    _assign(model, "__dict__", fields)
    _assign(model, FIELDS_SET_SLOT, fields_set)
    return model


def _new_model_with_extra(cls: Any, fields: dict[str, Any], fields_set: set[str]) -> Any:
    extra = fields.pop(EXTRA_FIELD)
    model = new_model(cls, fields, (fields_set & fields.keys()) | extra.keys())
    _assign(model, "__pydantic_extra__", extra)
    return model


def _member_defaults(cls: Any) -> dict[str, enum.Enum]:
    """`use_enum_values` replaces a member by its value only in validation, which skips defaults."""
    if cls.model_config.get("validate_default"):
        return {}

    members = {}
    for name, field in cls.model_fields.items():
        is_member = isinstance(field.default, enum.Enum) and _names_enum(field.annotation, type(field.default))
        if is_member and not field.validate_default:
            members[name] = field.default
    return members


def _names_enum(annotation: Any, cls: type) -> bool:
    is_named = annotation is cls or type(annotation) is cls
    return is_named or any(_names_enum(one, cls) for one in typing.get_args(annotation))


def _with_member_defaults(
    build: _Builder, members: dict[str, enum.Enum], cls: Any, fields: dict[str, Any], fields_set: set[str]
) -> Any:
    for name, member in members.items():
        if name not in fields_set and fields[name] == member.value:
            fields[name] = member
    return build(cls, fields, fields_set)
