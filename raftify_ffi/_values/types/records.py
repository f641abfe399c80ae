"""Recognizes the record classes whose instances are nothing but their fields."""

import enum
import inspect
import types
import typing
from typing import Any

import msgspec

from ..codec.compare import extra_slots, field_names, is_model_class


class FieldWrapper:
    """A descriptor that the library puts around a field. Outside of commands, it changes nothing."""

    #: The class attribute that it replaces: a default, a slot, the getter of a NamedTuple, or nothing.
    replaced: Any


def class_of(info: Any) -> Any:
    """Returns the class of a record's `type_info`, without its type arguments."""
    return typing.get_origin(info.cls) or info.cls


def is_plain_record(cls: Any) -> bool:
    """Whether a record keeps all its fields in one place, and accessing
    them runs no code of the application. That place is its `__dict__` if it has one.
    """
    has_dict = bool(cls.__dictoffset__)
    if extra_slots(cls):
        return False

    names = field_names(cls)
    if names is None:
        methods = ("__iter__", "__len__", "__getitem__")
        return not has_dict and all(getattr(cls, one) is getattr(tuple, one) for one in methods)

    is_struct = issubclass(cls, msgspec.Struct)
    if not is_struct and cls.__new__ is not object.__new__:
        return False  # it may derive from a built-in type, which msgspec would encode instead
    has_fallback = hasattr(cls, "__getattr__") and not is_model_class(cls)  # every model has one
    if has_fallback or cls.__getattribute__ is not object.__getattribute__:
        return False

    class_variables = set(getattr(cls, "__dataclass_fields__", ())).difference(names)
    if any(inspect.isdatadescriptor(_class_attribute(cls, name)) for name in class_variables):
        return False  # msgspec encodes such a property as one more field

    attributes = [_class_attribute(cls, name) for name in names]
    if has_dict:
        return not is_struct and not any(map(inspect.isdatadescriptor, attributes))
    return all(isinstance(one, types.MemberDescriptorType) for one in attributes)


def is_only_data(cls: Any) -> bool:
    """Whether creating a value of a record class or an enum runs no code of the application."""
    cls = typing.get_origin(cls) or cls
    if issubclass(cls, (dict, enum.Enum)):
        return True
    has_own_constructor = issubclass(cls, tuple) and "_fields" not in vars(cls)
    return is_plain_record(cls) and not has_own_constructor and not hasattr(cls, "__post_init__")


def slot_fields(cls: Any) -> set[str]:
    """Returns the fields that a record keeps in slots."""
    names = field_names(cls) or ()
    return {name for name in names if isinstance(_class_attribute(cls, name), types.MemberDescriptorType)}


def _class_attribute(cls: Any, name: str) -> Any:
    attribute = inspect.getattr_static(cls, name, None)
    return attribute.replaced if isinstance(attribute, FieldWrapper) else attribute
