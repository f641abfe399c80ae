"""Describes a type as it is stored, with the names that `StoredAs` gives the fields of its records."""

import copy
from collections.abc import Callable
from typing import Any, Final

from msgspec import inspect as seen

from ..._util.models import EXTRA_FIELD, MODEL_KEY, UNSET_KEY
from .records import class_of
from .stored_as import check_distinct, marked_names
from .type_info import ModelType, all_types, convert_within

_MODEL_KEYS: Final = (EXTRA_FIELD, MODEL_KEY, UNSET_KEY)


class RenamedField(seen.Field):
    """Its `encode_name` is the stored name."""

    #: The key that msgspec reads and writes for it.
    declared_key: str = ""


def as_stored(info: seen.Type) -> seen.Type:
    """Returns a copy with a `RenamedField` for each marker, or the type itself if it has none.

    The copy only describes stored bytes. A decoder needs the original, because it reads the declared keys.
    """
    copies = {id(one): copy.copy(one) for one in types_around(info, _has_markers)}
    for copied in copies.values():
        if hasattr(copied, "fields"):
            copied.fields = tuple(map(copy.copy, copied.fields))
        if _has_markers(copied):
            _rename_fields(copied)
        convert_within(copied, lambda inner: copies.get(id(inner), inner))
    return copies.get(id(info), info)  # type: ignore[no-any-return]


def types_around(info: seen.Type, is_wanted: Callable[[Any], bool]) -> list[Any]:
    """Returns the wanted types within a type, and every type that contains one."""
    wanted = {id(one) for one in all_types(info) if is_wanted(one)}
    if not wanted:
        return []
    return [one for one in all_types(info) if not wanted.isdisjoint(map(id, all_types(one)))]


def renamed(field: seen.Field, stored_name: str) -> seen.Field:
    """Returns the field as it is stored under this name."""
    if stored_name == field.encode_name:
        return field
    return RenamedField(
        field.name, stored_name, field.type, field.required, field.default, field.default_factory, field.encode_name
    )


def declared_key(field: seen.Field) -> str:
    return field.declared_key if isinstance(field, RenamedField) else field.encode_name


def stored_keys(record: Any) -> dict[str, str]:
    """Returns the stored name of each field of a record's type, by its `encode_name`."""
    marked = marked_names(class_of(record))
    return {field.encode_name: marked.get(field.name, field.encode_name) for field in record.fields}


def renamed_field_in(stored: seen.Type) -> str:
    """Returns a name such as `Ticket.subject` for a result of `as_stored`, or `""`."""
    for record in all_types(stored):
        for field in getattr(record, "fields", ()):
            if isinstance(field, RenamedField):
                return f"{class_of(record).__name__}.{field.name}"
    return ""


def _has_markers(info: Any) -> bool:
    """Returns False for a record that has been renamed already."""
    return hasattr(info, "fields") and any(key != stored for key, stored in stored_keys(info).items())


def _rename_fields(record: Any) -> None:
    names, kind = stored_keys(record), class_of(record).__name__
    check_distinct(kind, names.items())

    is_model = isinstance(record, ModelType)
    reserved = _MODEL_KEYS if is_model else (getattr(record, "tag_field", None),)
    for name, stored in marked_names(class_of(record)).items():
        if stored in reserved:
            raise TypeError(
                f"{kind}.{name} cannot be stored as {stored!r}, which {kind} needs itself; use another name"
            )

    record.fields = tuple(renamed(field, names[field.encode_name]) for field in record.fields)
    if is_model:  # its tag may be one of its fields
        record.tag_field = names.get(record.tag_field, record.tag_field)
