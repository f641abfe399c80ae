"""The encoders of a datastore's rows and results. They add steps only for values that are not lossless.

msgspec's encoder omits the defaults that only a dataclass holds (`class_defaults.py`). A reader with another class would
then see its own defaults instead.
"""

import enum
from functools import cached_property
from typing import Any, Final

import msgspec

from ..._context.moment import running_format
from ..._formats import EXACT_TIME_FORMAT
from ..._values.codec.result_encoder import ResultEncoder, encode_times
from ..._values.codec.row_codec import RowEncoder, unconstrained_decoder
from ..._values.codec.validation import contents
from ..._values.codec.zones import EXACT_TIMES, NAMED_ZONES, TimeForm
from ..._values.types.annotations import Kind
from .class_defaults import assign_class_defaults

_CONVERSION_ERRORS: Final = (TypeError, ValueError, msgspec.MsgspecError)


class DatastoreRowEncoder(RowEncoder):
    """A row of the declared class may lack defaults, because a missing field has its recorded one."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(kind)
        self._has_open_enums = any(_has_own_missing(cls) for _, cls in kind.classes)

    def _time_form(self) -> TimeForm:
        """A row always keeps its named zones."""
        return EXACT_TIMES if running_format() >= EXACT_TIME_FORMAT else NAMED_ZONES

    def encode_unchecked(self, value: Any) -> bytes:
        return self._renaming.to_stored(encode_times(value, self._kind, self._time_form()))

    def _convert(self, value: Any, state: Any) -> bytes:
        try:
            data = super()._convert(value, state)
        except _CONVERSION_ERRORS:
            if not assign_class_defaults(value):
                raise
            data = super()._convert(value, state)

        if self._has_open_enums:
            reject_undeclared_members(self._decode(self._renaming.to_stored(data)))
        return data

    @cached_property
    def _decode(self) -> Any:
        return unconstrained_decoder("a row", self._kind)


class DatastoreResultEncoder(ResultEncoder):
    """A result has all its fields, because the caller's release may have other defaults."""

    def _with_json(self, value: Any) -> Any:
        """A model leaves out what it would in a response of FastAPI, such as its secrets."""
        return self._json.converted(value, dumps_models=True)

    def _convert(self, value: Any, state: Any) -> bytes:
        try:
            data = super()._convert(value, state)
        except _CONVERSION_ERRORS:
            if not assign_class_defaults(value):
                raise
        else:
            is_complete = not self._kind.dataclasses or self._codec.is_complete(data)
            if is_complete or not assign_class_defaults(value):
                return data
        return super()._convert(value, state)


def _has_own_missing(cls: Any) -> bool:
    bases = cls.__mro__ if issubclass(cls, enum.Enum) else ()
    return any("_missing_" in vars(base) for base in bases if base is not enum.Enum)


def reject_undeclared_members(value: Any) -> None:
    """Raises `TypeError` for a member that an enum's `_missing_` has created, because the schema lacks its value."""
    for cls, found in contents(value):
        if issubclass(cls, enum.Enum) and not issubclass(cls, enum.Flag):
            declared = set(map(id, cls.__members__.values()))
            for member in (one for one in found if id(one) not in declared):
                raise TypeError(f"{cls.__name__} declares no member with the value {member.value!r}; add one")
