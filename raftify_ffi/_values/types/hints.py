"""Resolves the annotations of `Replicated` classes and their methods, including those that are strings."""

import builtins
import inspect
import sys
import types
import typing
from collections.abc import Callable
from typing import Any

from .hidden_types import annotations_of, correct_records


def enclosing_names() -> dict[str, Any]:
    """Returns the local names around the `class` statement that is running. Call it from `__init_subclass__`."""
    frame: types.FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name in ("__init_subclass__", "__new__"):
        frame = frame.f_back
    names: dict[str, Any] = {}
    while frame is not None and frame.f_locals is not frame.f_globals:
        names = {**frame.f_locals, **names}
        # Type parameters and class bodies have frames of their own, within the function that defines them.
        is_function = frame.f_code.co_flags & inspect.CO_OPTIMIZED
        if is_function and not frame.f_code.co_name.startswith("<generic parameters"):
            break
        frame = frame.f_back
    return names


def _scope(cls: type[Any], module: dict[str, Any], names: dict[str, Any]) -> dict[str, Any]:
    """Returns the local names for annotations in the body of `cls`.

    The class's own attributes come last, so that a method `list` or a field `date` does not hide a type.
    """
    attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    if "<locals>" in cls.__qualname__:
        attributes.setdefault(cls.__name__, cls)  # the module will never have this name
    scope = {
        name: value
        for name, value in attributes.items()
        if name not in module and not hasattr(builtins, name) and _can_be_in_annotation(value)
    }
    return scope | names | {parameter.__name__: parameter for parameter in vars(cls).get("__type_params__", ())}


def _can_be_in_annotation(attribute: object) -> bool:
    """Nested classes, aliases and constants can. Methods and the default None of a field cannot."""
    return attribute is not None and not hasattr(type(attribute), "__get__")


def field_hints(cls: type[Any], names: dict[str, Any]) -> dict[str, Any]:
    """Returns the annotations of a class and its bases. Raises `NameError` for a name that is not defined yet."""
    hints: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        module = getattr(sys.modules.get(base.__module__), "__dict__", {})
        # `get_type_hints` would use one scope for all bases, so each gets a class of its own.
        alone = type(base.__name__, (), {"__annotations__": annotations_of(base)})
        hints |= typing.get_type_hints(alone, module, _scope(base, module, names), include_extras=True)
    correct_records(hints.values())
    return hints


def method_hints(function: Callable[..., Any], home: type[Any], names: dict[str, Any]) -> dict[str, Any]:
    """Returns the annotations of a method that is defined in the body of `home`."""
    unwrapped = inspect.unwrap(function)
    module = getattr(unwrapped, "__globals__", {})
    type_params = getattr(function, "__type_params__", ())
    alone = types.SimpleNamespace(__annotations__=annotations_of(function), __type_params__=type_params)
    hints = typing.get_type_hints(alone, module, _scope(home, module, names), include_extras=True)
    correct_records(hints.values())
    return hints
