"""Replaces values within an application's value. What contains them is copied, and the original stays as it is."""

import copy
from collections.abc import Callable
from operator import is_
from typing import Any, Final

import msgspec

from ..._util.models import EXTRA_FIELD
from ..._util.numpy_numbers import without_numpy
from .compare import field_names, is_model_class

_LEAVES: Final = frozenset((type(None), bool, int, float, str, bytes))


def with_items(value: Any, replace: Callable[[Any, Any], Any]) -> Any:
    """Calls `replace` with the key, index or field name of each item directly within a value, and with the item."""
    if isinstance(value, dict):
        entries = {key: replace(key, item) for key, item in value.items()}
        return value if all(map(is_, entries.values(), value.values())) else entries

    if isinstance(value, (list, tuple)):
        items = [replace(index, item) for index, item in enumerate(value)]
        if all(map(is_, items, value)):
            return value
        return tuple.__new__(type(value), items) if isinstance(value, tuple) else items

    cls: Any = type(value)
    record = value
    for name in field_names(cls) or ():
        item = getattr(value, name, None)
        if (replaced := replace(name, item)) is not item:
            record = copy.copy(value) if record is value else record
            _assign(record, name, replaced)
    return record


def _assign(record: Any, name: str, value: Any) -> None:
    cls: Any = type(record)
    if is_model_class(cls) and name == EXTRA_FIELD:
        object.__setattr__(record, "__pydantic_extra__", value)
    elif is_model_class(cls):
        record.__dict__[name] = value
    elif isinstance(record, msgspec.Struct):
        msgspec.structs.force_setattr(record, name, value)
    else:
        object.__setattr__(record, name, value)


def without_frozendicts(value: Any) -> Any:
    """Replaces each `frozendict` by a dict. Most other walks of a value do not enter one, so that old entries replay."""
    if type(value) in _LEAVES:
        return value
    thawed = dict(value) if isinstance(value, frozendict) else value
    return with_items(thawed, lambda _, item: without_frozendicts(item))


def without_numpy_numbers(value: Any) -> Any:
    if type(value) in _LEAVES:
        return value
    return with_items(without_numpy(value), lambda _, item: without_numpy_numbers(item))
