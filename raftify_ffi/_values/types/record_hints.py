"""Reads the annotations of a record's fields, and shows msgspec other ones in their place."""

import collections
import dataclasses
import typing
from typing import Any, NamedTuple

import msgspec

from ..._util.models import is_model
from .generics import Given, filled, home_of, types_given
from .model_fields import model_fields
from .resolving import Resolver, without_metadata
from .type_text import typed_dict


class RecordHints(NamedTuple):
    #: The resolved type of each field.
    types: dict[str, Any]
    #: Whether msgspec would read other types from the class.
    differs_from_msgspec: bool = False


def is_record(annotation: Any) -> bool:
    """Whether it is a dataclass, a Struct, a TypedDict or a NamedTuple, with or without type arguments."""
    cls = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type) or hasattr(cls, "__raftify__") or is_model(cls):
        return False
    is_named_tuple = issubclass(cls, tuple) and hasattr(cls, "_field_defaults")
    return dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or _is_typed_dict(cls) or is_named_tuple


def _is_typed_dict(cls: type[Any]) -> bool:
    """`typing.is_typeddict` does not recognize the `TypedDict` of `typing_extensions`."""
    return issubclass(cls, dict) and hasattr(cls, "__total__")


def record_hints(record: Any) -> RecordHints:
    """Takes a record or a model. It has no types if its annotations cannot be evaluated, which msgspec then reports."""
    cls = typing.get_origin(record) or record
    if is_model(cls):
        return RecordHints({field.name: field.resolved for field in model_fields(cls)})
    try:
        hints = typing.get_type_hints(cls, include_extras=True)
    except Exception:
        return RecordHints({})

    arguments = dict(zip(getattr(cls, "__parameters__", ()), typing.get_args(record)))
    resolver, types = Resolver(), {}
    for name in _field_names(cls, hints):
        hint = filled(filled(hints.get(name, Any), _inherited_arguments(cls, name)), arguments)
        try:
            types[name] = resolver.resolve(hint)
        except TypeError as error:
            raise TypeError(f"{cls.__name__}.{name}: {error}") from None
    return RecordHints(types, resolver.differs_from_msgspec)


def _field_names(cls: Any, hints: dict[str, Any]) -> list[str]:
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls)]
    if issubclass(cls, msgspec.Struct):
        return list(cls.__struct_fields__)
    return list(getattr(cls, "_fields", hints))


def _inherited_arguments(cls: Any, field: str) -> Given:
    """Returns the type arguments of the base class that declares a field."""
    if not issubclass(cls, typing.Generic) and not _is_typed_dict(cls):
        return {}
    given = types_given(cls)
    if _is_typed_dict(cls):  # it has copies of the annotations of its bases
        return {parameter: argument for one in given.values() for parameter, argument in one.items()}
    return given.get(home_of(cls, field), {})


def mirror_of(cls: Any, types: dict[str, Any]) -> type[Any]:
    """Returns a class that msgspec inspects like this record, except that its fields have these types."""
    if issubclass(cls, msgspec.Struct):
        return _struct_mirror(cls, types)
    if dataclasses.is_dataclass(cls):
        return _dataclass_mirror(cls, types)
    if issubclass(cls, tuple):
        return _named_tuple_mirror(cls, types)

    mirror: type[Any] = typed_dict(cls.__name__, types)
    mirror.__required_keys__ = _required_keys(cls)
    return mirror


def _named_tuple_mirror(cls: Any, types: dict[str, Any]) -> type[Any]:
    mirror = collections.namedtuple(cls.__name__, types, defaults=cls._field_defaults.values())  # type: ignore[misc]
    mirror.__annotations__ = types
    return mirror


def _dataclass_mirror(cls: Any, types: dict[str, Any]) -> type[Any]:
    hints = typing.get_type_hints(cls).values()
    if any(one is dataclasses.InitVar or isinstance(one, dataclasses.InitVar) for one in hints):
        raise TypeError(f"{cls.__name__} has an InitVar, which would not be stored; make it a field")

    fields = []
    for one in dataclasses.fields(cls):
        field = dataclasses.field(default=one.default, default_factory=one.default_factory)
        fields.append((one.name, types[one.name], field))
    return dataclasses.make_dataclass(cls.__name__, fields, kw_only=True, init=False, repr=False, eq=False)


def _struct_mirror(cls: Any, types: dict[str, Any]) -> type[Any]:
    fields = []
    for one in msgspec.structs.fields(cls):
        field = msgspec.field(name=one.encode_name, default=one.default, default_factory=one.default_factory)  # type: ignore[call-overload]
        fields.append((one.name, types[one.name], field))

    config = cls.__struct_config__
    return msgspec.defstruct(
        cls.__name__,
        fields,
        kw_only=True,
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        forbid_unknown_fields=config.forbid_unknown_fields,
    )


def _required_keys(cls: Any) -> frozenset[str]:
    """`__required_keys__` misses the qualifiers in annotations that are strings."""
    required = set(cls.__required_keys__)
    for name, hint in typing.get_type_hints(cls, include_extras=True).items():
        hint = without_metadata(hint)
        if typing.get_origin(hint) is typing.ReadOnly:
            hint = without_metadata(hint.__args__[0])

        if typing.get_origin(hint) is typing.Required:
            required.add(name)
        elif typing.get_origin(hint) is typing.NotRequired:
            required.discard(name)
    return frozenset(required)
