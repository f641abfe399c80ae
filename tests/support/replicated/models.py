"""Helpers for the tests of pydantic models."""

import dataclasses
from datetime import datetime
from typing import Any

import msgspec
from pydantic import BaseModel, SecretBytes, SecretStr


def described(value: Any) -> Any:
    """Returns plain data that is equal only for values with the same classes, contents, order and set fields."""
    if isinstance(value, BaseModel):
        return type(value).__name__, described(dict(value)), sorted(value.model_fields_set)
    if dataclasses.is_dataclass(value):
        return type(value).__name__, described(vars(value))
    if isinstance(value, msgspec.Struct):
        return type(value).__name__, described(msgspec.structs.asdict(value))
    if isinstance(value, (SecretStr, SecretBytes)):
        return type(value).__name__, value.get_secret_value()
    if isinstance(value, frozendict):
        return "frozendict", described(dict(value))
    if isinstance(value, dict):
        return [(key, described(item)) for key, item in value.items()]
    if isinstance(value, (set, frozenset)):
        return type(value).__name__, sorted(map(described, value))
    if isinstance(value, (list, tuple)):
        return type(value).__name__, list(map(described, value))
    return value.isoformat() if isinstance(value, datetime) else repr(value)
