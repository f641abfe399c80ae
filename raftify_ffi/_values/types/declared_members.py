"""Finds the enum members that a type declares. With `use_enum_values`, only the model's own annotations have them."""

import enum
import functools
from collections.abc import Iterator
from typing import Any

from msgspec import inspect as seen

from ..._util.models import is_model
from .converted_types import MemberLiteral
from .model_fields import model_fields
from .type_info import all_types, annotations_in

type Members = tuple[enum.Enum, ...]


def members_in(info: seen.Type) -> Iterator[enum.Enum]:
    for one in all_types(info):
        if isinstance(one, seen.EnumType):
            yield from one.cls
        elif isinstance(one, MemberLiteral):
            yield from (member for member in one.members if isinstance(member, enum.Enum))


@functools.lru_cache(maxsize=1024)
def members_held_as_values(cls: Any) -> dict[str, Members]:
    """Returns them by field. It is empty for any class but a model with `use_enum_values`."""
    if not (is_model(cls) and cls.model_config.get("use_enum_values")):
        return {}
    return {field.name: tuple(_members_named_by(field.resolved)) for field in model_fields(cls)}


def _members_named_by(annotation: Any) -> Iterator[enum.Enum]:
    for one in annotations_in(annotation):
        if isinstance(one, enum.EnumType):
            yield from one
        elif isinstance(one, enum.Enum):
            yield one
