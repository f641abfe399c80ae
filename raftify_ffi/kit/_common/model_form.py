"""Converts the values of a type with pydantic models to JSON-like data and back.

A model has the same keys as in a datastore's row (`_util/models.py`), and none of its code runs.
"""

import functools
from collections.abc import Callable
from typing import Any

import msgspec

from ..._util.models import generic_origin
from ..._util.stored_objects import StoredObjects
from ..._values.codec.coders import builtins_converter
from ..._values.codec.compare import identical
from ..._values.types.annotations import analyze_type
from ..._values.types.any_as_json import with_any_as_json
from ..._values.types.defaults import constant_default
from ..._values.types.type_info import ModelType, all_types, annotation_of, bare
from .values import BINARY_TYPES

#: Takes a type and a value, and returns whether the value would be read back as it is.
type Fits = Callable[[Any, Any], bool]


class ModelForm:
    """Raises `TypeError` for a type that a row could not have either."""

    def __init__(self, annotation: Any, fits: Fits) -> None:
        kind = analyze_type(with_any_as_json(annotation))
        self.info = kind.info
        self.from_plain = builtins_converter(kind.info, BINARY_TYPES)
        self.to_plain = functools.partial(msgspec.to_builtins, str_keys=True, enc_hook=self._replace)
        self._objects = kind.models if isinstance(kind.models, StoredObjects) else StoredObjects()

        #: By class and field: the defaults that their types cannot hold, such as the 0 of `price: Decimal = 0`.
        #: pydantic does not validate defaults. These are not stored, so the reader supplies them again.
        self._omitted: dict[type, dict[str, Any]] = {}
        models = [one for one in all_types(kind.info) if isinstance(one, ModelType)]
        tags = {(one.cls, one.tag_field) for one in models}
        for model in models:
            for name, default in _defaults_outside_type(model.cls, fits):
                if (model.cls, name) not in tags:
                    self._omitted.setdefault(generic_origin(model.cls), {})[name] = default

    def _replace(self, value: Any) -> Any:
        stored = self._objects(value)
        for name, default in self._omitted.get(generic_origin(type(value)), {}).items():
            is_default = stored[name] is default or identical(stored[name], default)
            if is_default and name not in value.model_fields_set:
                del stored[name]
        return stored


@functools.lru_cache(maxsize=1024)
def _defaults_outside_type(cls: Any, fits: Fits) -> tuple[tuple[str, Any], ...]:
    model: Any = bare(analyze_type(with_any_as_json(cls)).info)
    found = []
    for field in model.fields:
        default = constant_default(field.default, field.default_factory)
        if default is not msgspec.NODEFAULT and default is not None and not fits(annotation_of(field.type), default):
            found.append((field.name, default))
    return tuple(found)
