"""The encoders of a datastore's rows and results. They add steps only for values that are not lossless.

msgspec decodes a dataclass without the attributes that an old row lacks, and lets the class supply their defaults. Its
encoder omits those, so a reader with another class would see its own defaults instead.
"""

from __future__ import annotations

import dataclasses
import enum
from functools import cached_property
from typing import Any, Final

import msgspec

from ..codec.annotations import Kind
from ..codec.result_encoder import ResultEncoder
from ..codec.rows import RowEncoder, unconstrained_decoder
from ..codec.validation import contents

_CONVERSION_ERRORS: Final = (TypeError, ValueError, msgspec.MsgspecError)


class DatastoreRowEncoder(RowEncoder):
    """A row of the declared class may lack defaults, because a missing field has its recorded one."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(kind)
        self._has_open_enums = any(_has_own_missing(cls) for _, cls in kind.classes)

    def _convert(self, value: Any, state: Any) -> bytes:
        try:
            data = super()._convert(value, state)
        except _CONVERSION_ERRORS:
            if not _assign_class_defaults(value):
                raise
            data = super()._convert(value, state)

        if self._has_open_enums:
            reject_undeclared_members(self._decode(data))
        return data

    @cached_property
    def _decode(self) -> Any:
        return unconstrained_decoder("a row", self._kind)


class DatastoreResultEncoder(ResultEncoder):
    """A result has all its fields, because the caller's release may have other defaults."""

    def _convert(self, value: Any, state: Any) -> bytes:
        try:
            data = super()._convert(value, state)
        except _CONVERSION_ERRORS:
            if not _assign_class_defaults(value):
                raise
        else:
            is_complete = not self._kind.dataclasses or self._codec.is_complete(data)
            if is_complete or not _assign_class_defaults(value):
                return data
        return super()._convert(value, state)


def _assign_class_defaults(value: Any) -> bool:
    """Gives the dataclass instances within a value all their attributes. Returns whether one has lacked any."""
    has_assigned = False
    for cls, found in contents(value):
        if not (dataclasses.is_dataclass(cls) and cls.__dictoffset__):
            continue
        for field in dataclasses.fields(cls):
            if getattr(cls, field.name, None) is not field.default:
                continue  # it has no default, or a slot
            for one in found:
                has_assigned |= field.name not in vars(one)
                vars(one).setdefault(field.name, field.default)
    return has_assigned


def _has_own_missing(cls: Any) -> bool:
    bases = cls.__mro__ if issubclass(cls, enum.Enum) else ()
    return any("_missing_" in vars(base) for base in bases if base is not enum.Enum)


def reject_undeclared_members(value: Any) -> None:
    """Raises `TypeError` for a member that an enum's `_missing_` has created, because the schema lacks its value."""
    for cls, found in contents(value):
        if issubclass(cls, enum.Enum):
            declared = set(map(id, cls.__members__.values()))
            for member in (one for one in found if id(one) not in declared):
                raise TypeError(f"{cls.__name__} declares no member with the value {member.value!r}; add one")
