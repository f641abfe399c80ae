"""Reads and creates instances of pydantic models, without importing pydantic and without running their code.

A model is stored as a map of its fields, sorted by name. If some of them are not in `model_fields_set`, the key
`UNSET_KEY` follows with their sorted names.
"""

import functools
import sys
from typing import Any, Final

#: No field has this name, because pydantic does not allow a leading underscore.
UNSET_KEY: Final = "__unset__"
#: The slot that holds `model_fields_set`.
FIELDS_SET_SLOT: Final = "__pydantic_fields_set__"

_assign: Final = object.__setattr__


def is_model(cls: Any) -> bool:
    """Returns whether this is a subclass of pydantic 2's `BaseModel`."""
    return isinstance(cls, type) and any(FIELDS_SET_SLOT in vars(base) for base in cls.__mro__)


@functools.lru_cache(maxsize=1024)
def _sorted_names(cls: Any) -> tuple[str, ...]:
    return tuple(sorted(cls.model_fields))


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
    """Returns the extra and private attributes, which pydantic keeps outside of `__dict__`."""
    return {**(model.__pydantic_extra__ or {}), **(model.__pydantic_private__ or {})}


def is_pydantic_utc(zone: Any) -> bool:
    """Returns whether this is the time zone that pydantic gives a time that it has parsed in UTC."""
    return type(zone) is getattr(sys.modules.get("pydantic_core"), "TzInfo", None) and not zone.utcoffset(None)


def new_model(cls: Any, fields: dict[str, Any], fields_set: set[str]) -> Any:
    """Creates a model that owns both containers. `fields` has all its fields, in the order of their declaration."""
    model = object.__new__(cls)
    _assign(model, "__dict__", fields)
    _assign(model, FIELDS_SET_SLOT, fields_set)
    _assign(model, "__pydantic_extra__", None)
    _assign(model, "__pydantic_private__", None)
    return model
