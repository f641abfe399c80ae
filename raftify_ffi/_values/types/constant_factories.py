"""Recognizes the default factories whose result a datastore can record in its schema.

Calling a factory twice would prove nothing, as `date.today` shows, and could use up an id. So it must be built from parts
that are known to be constant. `defaults.is_constant_factory` accepts fewer, because old entries replay by it.
"""

import dataclasses
import enum
import inspect
import types
import typing
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from msgspec import NODEFAULT

from ..._util.models import is_model
from .defaults import is_constant_factory
from .record_hints import is_record
from .records import is_only_data
from .type_info import type_info

_VALUE_CLASSES: Final = (frozendict, Decimal, timedelta)


def recorded_default(default: Any, factory: Any) -> Any:
    """Returns a field's default if it is always the same, and otherwise `msgspec.NODEFAULT`."""
    with suppress(Exception):  # such a factory fails wherever it is used, too
        if _is_constant(factory, ()):
            return factory()
    return default


def _is_constant(factory: Any, within: tuple[Any, ...]) -> bool:
    factory = typing.get_origin(factory) or factory
    if is_constant_factory(factory) or factory in _VALUE_CLASSES or isinstance(factory, enum.EnumType):
        return True
    if factory in within:
        return False

    if isinstance(factory, types.FunctionType):
        return _builds_constant(factory, (*within, factory))
    if not (is_record(factory) or is_model(factory)) or _runs_own_code(factory):
        return False
    record: Any = type_info(factory)
    inner = [field.default_factory for field in record.fields if field.default_factory is not NODEFAULT]
    return all(_is_constant(one, (*within, factory)) for one in inner)


def _builds_constant(function: types.FunctionType, within: tuple[Any, ...]) -> bool:
    """Whether it names only constant factories and members of enums, as `lambda: [Role.USER]` does."""
    code = function.__code__
    if inspect.signature(function).parameters or any(map(inspect.iscode, code.co_consts)):
        return False

    found = inspect.getclosurevars(function)
    values = {**found.builtins, **found.globals, **found.nonlocals}
    members = {name for one in values.values() if isinstance(one, enum.EnumType) for name in one.__members__}
    has_other_names = not set(code.co_names) <= values.keys() | members
    return not has_other_names and all(_is_constant(one, within) for one in values.values())


def _runs_own_code(cls: Any) -> bool:
    """Whether creating a record runs code of the application, apart from the validators of the fields that it is given."""
    if is_model(cls):
        validates_defaults = cls.model_config.get("validate_default") or any(
            one.validate_default for one in cls.model_fields.values()
        )
        has_hooks = cls.__pydantic_custom_init__ or cls.__pydantic_post_init__
        return bool(validates_defaults or has_hooks or cls.__pydantic_decorators__.model_validators)

    constructor = cls.__init__
    has_own_init = dataclasses.is_dataclass(cls) and constructor.__code__.co_filename != "<string>"
    return has_own_init or not is_only_data(cls)
