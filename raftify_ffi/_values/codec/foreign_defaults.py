"""Lets a model in an argument hold a default that is no value of its field's type, as in `closed: datetime = ""`.

pydantic does not validate defaults. The type's text stays as it is, so only the decoder of arguments accepts them.
"""

import copy
import functools
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
from msgspec import inspect as seen

from ..._context.moment import replays_format_before
from ..._formats import OBJECT_TYPES_FORMAT
from ..types.converted_types import LoadedType
from ..types.defaults import constant_default, encode_default, equals_default
from ..types.type_info import ModelType, all_types, annotation_of
from .coders import Decode, converter, decoder, hiding_secrets
from .validation import contents


def with_foreign_defaults(info: seen.Type, decoder_for: Callable[[seen.Type], Decode]) -> Decode:
    """Returns the decoder of a type. Only data that this rejects takes a second, slower one."""
    decode = decoder_for(info)

    @functools.cache
    def get_fallback() -> Decode | None:
        widened = _widened(info)
        return None if widened is None else hiding_secrets(info, decoder_for(widened))

    def decode_with_fallback(data: Any) -> Any:
        try:
            return decode(data)
        except msgspec.ValidationError:
            if replays_format_before(OBJECT_TYPES_FORMAT) or (fallback := get_fallback()) is None:
                raise
        return fallback(data)

    has_defaults = any(_default_of(field) is not None for field in _model_fields_in(info))
    return decode_with_fallback if has_defaults else decode


class ForeignDefaults:
    """Explains why a row or a result cannot hold such a default."""

    def __init__(self, info: seen.Type) -> None:
        models = [one for one in all_types(info) if isinstance(one, ModelType)]
        self._fields = {one.cls: fields for one in models if (fields := list(filter(_has_foreign_default, one.fields)))}

    def problems(self, value: Any) -> Iterator[str]:
        for cls, models in contents(value) if self._fields else ():
            for field in self._fields.get(cls, ()):
                default = _default_of(field)
                if any(equals_default(vars(one).get(field.name), default) for one in models):
                    yield (
                        f"{cls.__name__}.{field.name} holds its default {default!r:.100}, which is not a value of its "
                        "type; assign one, or declare the field with `| None = None`"
                    )


def _widened(info: seen.Type) -> seen.Type | None:
    """Returns a copy of the type whose fields also take such defaults, or None if it has none."""
    widened = copy.deepcopy(info)
    fields = list(filter(_has_foreign_default, _model_fields_in(widened)))
    for field in fields:
        field.type = LoadedType(Any, _loader(field.name, field.type, _default_of(field)))
    return widened if fields else None


def _model_fields_in(info: seen.Type) -> list[seen.Field]:
    return [field for one in all_types(info) if isinstance(one, ModelType) for field in one.fields]


def _default_of(field: seen.Field) -> Any:
    """A default of None is always part of the field's type."""
    default = constant_default(field.default, field.default_factory)
    return None if default is msgspec.NODEFAULT else default


def _has_foreign_default(field: seen.Field) -> bool:
    default = _default_of(field)
    if default is None or (data := encode_default(default)) is None:
        return False
    try:
        decoder(annotation_of(field.type), field.type)(data)
    except msgspec.ValidationError:
        return True
    return False


def _loader(name: str, info: seen.Type, default: Any) -> Decode:
    encoded = encode_default(default)
    get_converter = functools.cache(lambda: converter(annotation_of(info), info))  # its own fields are widened by then

    def load(plain: Any) -> Any:
        if encode_default(plain) == encoded:
            return copy.deepcopy(default)
        try:
            return get_converter()(plain)
        except msgspec.ValidationError as error:
            raise ValueError(f"`{name}` is invalid: {error}") from None

    return load
