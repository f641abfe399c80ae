"""Keeps an attribute from hiding a type in the annotations of its class.

Python evaluates annotations in the scope of the finished class. So in `tags: set[str]`, it takes `set` for a later method
of that name, and in `date: date | None = None`, it takes `date` for the default.
"""

import builtins
import dataclasses
import inspect
import types
import typing
from annotationlib import Format
from collections import ChainMap
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import msgspec


def annotations_of(owner: Any) -> dict[str, Any]:
    """Returns the annotations of a class or a method. Raises `NameError` for a name that is not defined yet."""
    annotate = _without_hiding(owner)
    return inspect.get_annotations(owner) if annotate is None else dict(annotate(Format.VALUE))


def correct_records(annotations: Iterable[Any]) -> None:
    """Corrects the annotations of the records within these types, because msgspec reads them from the class."""
    pending = list(annotations)
    seen: set[object] = set()
    while pending:
        annotation = pending.pop()
        pending += typing.get_args(annotation)

        origin = typing.get_origin(annotation) or annotation
        if not isinstance(origin, (type, typing.TypeAliasType)) or origin in seen:
            continue
        seen.add(origin)

        with suppress(Exception):  # the analysis of the type reports it, with the field's name
            if isinstance(origin, typing.TypeAliasType):
                pending.append(origin.__value__)
            elif _is_record(origin):
                _correct(origin)
                pending += typing.get_type_hints(origin).values()


def _is_record(cls: type[Any]) -> bool:
    return dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or hasattr(cls, "__attrs_attrs__")


def _correct(record: type[Any]) -> None:
    for base in record.__mro__:
        if _without_hiding(base) is not None:
            base.__annotations__ = annotations_of(base)


def _without_hiding(owner: Any) -> types.FunctionType | None:
    """Returns a copy of `__annotate__` that does not see the attributes that hide a type, or None if none does."""
    annotate = getattr(owner, "__annotate__", None)
    if not isinstance(annotate, types.FunctionType) or "__classdict__" not in annotate.__code__.co_freevars:
        return None

    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or ()))
    attributes = cells["__classdict__"].cell_contents
    module = ChainMap(annotate.__globals__, vars(builtins))
    hiding = {
        name
        for name in annotate.__code__.co_names
        if name in attributes and not _is_type(attributes[name]) and _is_type(module.get(name))
    }
    if not hiding:
        return None

    cells["__classdict__"] = types.CellType({name: value for name, value in attributes.items() if name not in hiding})
    return types.FunctionType(annotate.__code__, annotate.__globals__, closure=tuple(cells.values()))


def _is_type(value: object) -> bool:
    """A module counts, as in `datetime.date`, and so does a lazy import that has not run."""
    kinds = (type, typing.TypeAliasType, types.ModuleType, types.LazyImportType)
    return isinstance(value, kinds) or typing.get_origin(value) is not None
