"""Classes with type parameters, as `Table(Replicated, Generic[V])`. A class that derives from one says its
types, and has fields and commands of these: `Themes(Table[str])`."""

from __future__ import annotations

import inspect
import typing
from typing import Any

#: The types that a class has given to the parameters of another one.
Given = dict[Any, Any]


def open_parameters(cls: type[Any]) -> list[Any]:
    """Returns the type parameters for which a class that derives from this one has to give types."""
    bases = cls.__dict__.get("__orig_bases__", ())
    return [one for base in bases if typing.get_origin(base) for one in base.__parameters__]


def types_given(cls: type[Any]) -> dict[type[Any], Given]:
    """Returns the types that the parameters of this class's bases have in it, by base."""
    found: dict[type[Any], Given] = {cls: {}}
    left = [cls]
    while left:
        one = left.pop()
        for base in one.__dict__.get("__orig_bases__", one.__bases__):
            origin = typing.get_origin(base) or base
            if origin is typing.Generic or origin in found:
                continue
            arguments = [filled(argument, found[one]) for argument in typing.get_args(base)]
            found[origin] = dict(zip(getattr(origin, "__parameters__", ()), arguments))
            left.append(origin)
    return found


def filled(annotation: Any, given: Given) -> Any:
    """Returns the annotation with types in place of type parameters."""
    if isinstance(annotation, typing.TypeVar):
        return given.get(annotation, annotation)
    if typing.get_origin(annotation) is None or not (parameters := getattr(annotation, "__parameters__", ())):
        return annotation
    return annotation[tuple(given.get(one, one) for one in parameters)]


def home_of(cls: type[Any], field: str) -> type[Any]:
    """Returns the class whose annotation of a field counts."""
    return next(one for one in cls.__mro__ if field in inspect.get_annotations(one))
