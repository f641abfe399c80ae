"""Lets snapshots store the pydantic models that ordinary code creates, although they differ from their declared types.

- pydantic does not validate defaults, so `status: Status = "open"` holds a string.
- `Page(items=…)` is not an instance of `Page[str]`.

Both are restored as they are, because a command can tell them from the declared type, and would then act differently on
a node that has restarted.
"""

import functools
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as seen

from ..._util.canonical import encode, ordered
from ..._util.models import generic_origin, stored_entries
from ..types.additions import strip
from ..types.annotations import Kind, analyze_type
from ..types.defaults import constant_default, encode_default
from ..types.type_info import ModelType, all_types, annotation_of, type_info
from .compare import difference, identical, is_model_class
from .lossless import is_lossless
from .model_marks import DEFAULTS_KEY, GENERIC_KEY
from .validation import contents
from .value_codec import Codec
from .zones import with_zone

_CODEC_ERRORS: Final = (AttributeError, TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError)


class _Default(NamedTuple):
    """A default that its field's type would not restore."""

    name: str
    value: Any
    data: bytes


def has_inexact_models(kind: Kind) -> bool:
    """Whether a value of this type may need `ExactModels`."""
    return any(generic_origin(cls) is not cls or _defaults_outside_type(cls) for cls in _models_in(kind))


class ExactModels:
    """Encodes the values of one type that contain such models. `Codec.restore` decodes them."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self._declared = set(_models_in(kind))
        self.is_needed = has_inexact_models(kind)
        #: By the generic class, if the model has one.
        self._defaults: dict[type, list[_Default]] = {}
        for cls in _models_in(kind):
            self._defaults.setdefault(generic_origin(cls), []).extend(_defaults_outside_type(cls))

    @functools.cached_property
    def _codec(self) -> Codec:
        return Codec(self._kind._replace(hidden=()))

    def applies_to(self, value: Any) -> bool:
        """Whether the value has a model that needs marks. It is slow, so first rule out a lossless value."""
        if not self.is_needed:
            return False
        return any(is_model_class(cls) and any(map(self.marks_of, found)) for cls, found in contents(value))

    def marks_of(self, model: Any) -> dict[str, Any]:
        """Returns the entries that a model has in addition to its fields."""
        defaults = self._defaults.get(generic_origin(type(model)))
        if defaults is None:
            return {}

        marks: dict[str, Any] = {}
        if held := {one.name: one.data for one in defaults if _holds(model, one)}:
            marks[DEFAULTS_KEY] = held
        if type(model) not in self._declared:
            marks[GENERIC_KEY] = True
        return marks

    def encode(self, value: Any) -> bytes:
        """Encodes a value with its time zones, without validating it."""
        return strip(self._encode(value, with_zone), self._kind.hidden)

    def round_trip(self, value: Any) -> tuple[bytes, Any]:
        """Returns the encoded value, and what a restore makes of it. Raises if the value is not of this type."""
        self._codec.read(self._encode(value, None))  # only this decoder checks constraints and required fields
        data = self._encode(value, with_zone)
        return strip(data, self._kind.hidden), self._codec.restore(data)

    def _encode(self, value: Any, times: Any) -> bytes:
        return encode(ordered(value, digits=True, offsets=True, times=times, models=self._entries_of))

    def _entries_of(self, model: Any) -> dict[str, Any]:
        objects = self._kind.models
        entries: dict[str, Any] = objects(model) if callable(objects) else stored_entries(model)
        marks = self.marks_of(model)
        for name in marks.get(DEFAULTS_KEY, ()):
            del entries[name]
        return entries | marks


def _models_in(kind: Kind) -> list[Any]:
    return [one.cls for one in all_types(kind.info) if isinstance(one, ModelType)] if kind.models else []


def _holds(model: Any, default: _Default) -> bool:
    value = model.__dict__.get(default.name)
    return type(value) is type(default.value) and (
        identical(value, default.value) or not difference(value, default.value)
    )


@functools.lru_cache(maxsize=1024)
def _defaults_outside_type(cls: Any) -> tuple[_Default, ...]:
    return tuple(_find_defaults(type_info(cls)))


def _find_defaults(model: Any) -> Iterator[_Default]:
    for field in model.fields:
        value = constant_default(field.default, field.default_factory)
        if value is msgspec.NODEFAULT or _survives(field.type, value):
            continue
        if (data := encode_default(value)) is not None:
            yield _Default(field.name, value, data)


def _survives(info: seen.Type, value: Any) -> bool:
    """Whether a snapshot restores this value of a field without a mark."""
    if is_lossless(info, value):
        return True
    try:
        codec = Codec(analyze_type(annotation_of(info)))
        _, restored = codec.round_trip(value, keep_ints=True)
        zoned = codec.encode_zones(value)
        return not difference(value, restored if zoned is None else codec.restore(zoned))
    except _CODEC_ERRORS:
        return False
