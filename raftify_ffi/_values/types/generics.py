"""Support for generic classes, such as `Table(Replicated, Generic[V])`. A subclass such as `Themes(Table[str])`
supplies the type arguments, which are substituted into its fields and commands.
"""

import inspect
import typing
from annotationlib import Format
from typing import Any

#: Maps a base class's type parameters to the arguments that a subclass supplied.
Given = dict[Any, Any]


def open_parameters(cls: type[Any]) -> list[Any]:
    """Returns the unbound type parameters, which a subclass must supply."""
    bases = cls.__dict__.get("__orig_bases__", ())
    return [one for base in bases if typing.get_origin(base) for one in base.__parameters__]


def types_given(cls: type[Any]) -> dict[type[Any], Given]:
    """Returns the type arguments that this class supplies to each of its bases."""
    found: dict[type[Any], Given] = {cls: {}}
    left = [cls]
    while left:
        one = left.pop()
        for base in one.__dict__.get("__orig_bases__", one.__bases__):
            origin = typing.get_origin(base) or base
            if origin is typing.Generic or origin in found or not isinstance(origin, type):
                continue  # `TypedDict` and `NamedTuple` are functions
            arguments = [filled(argument, found[one]) for argument in typing.get_args(base)]
            found[origin] = dict(zip(getattr(origin, "__parameters__", ()), arguments))
            left.append(origin)
    return found


def filled(annotation: Any, given: Given) -> Any:
    """Substitutes the given types for the type parameters in an annotation."""
    if isinstance(annotation, typing.TypeVar):
        return given.get(annotation, annotation)
    if typing.get_origin(annotation) is None or not (parameters := getattr(annotation, "__parameters__", ())):
        return annotation
    return annotation[tuple(given.get(one, one) for one in parameters)]


def home_of(cls: type[Any], field: str) -> type[Any]:
    """Returns the first class in the MRO that annotates the field."""
    return next(one for one in cls.__mro__ if field in inspect.get_annotations(one, format=Format.FORWARDREF))
