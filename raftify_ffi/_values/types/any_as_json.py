"""Reads `Any`, and a bare `dict` or `list`, as `Json`. Only datastores do that."""

import typing
from typing import Annotated, Any

import msgspec

from .annotations import analyze_type
from .converted_types import ANY_IS_JSON
from .json_type import Json
from .resolving import resolved, with_arguments, without_alias
from .type_info import all_types, is_parameter_default


def with_any_as_json(annotation: Any) -> Any:
    """The fields of a record cannot be replaced, so a type that needs this gets a marker for `type_info`."""
    replaced = _replaced(resolved(annotation))
    try:
        needs_marker = any(map(is_parameter_default, all_types(analyze_type(replaced).info)))
    except TypeError:
        needs_marker = True
    return Annotated[replaced, msgspec.Meta(extra={ANY_IS_JSON: True})] if needs_marker else replaced


def _replaced(annotation: Any) -> Any:
    origin, arguments = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if annotation is Any:
        return Json
    if origin is list and not arguments:
        return list[Json]
    if origin is dict and not arguments:
        return dict[str, Json]
    if origin is dict and without_alias(arguments[0]) is Any:
        return dict[str, _replaced(arguments[-1])]  # type: ignore[misc]
    return with_arguments(annotation, _replaced)
