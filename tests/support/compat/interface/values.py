"""The shapes of the values that a Python program gets: the fields of named tuples, and those of the kit's parts.

A program may unpack a named tuple, so its length and order are fixed. A subclass of a part may use the part's fields, so
each keeps its built-in type, or the methods and fields of its class.
"""

import inspect
import sys
import typing
from collections.abc import Iterator
from typing import Any

import raftify_ffi

from . import python


def facts() -> dict[str, str]:
    found: dict[str, str] = {}
    for name, kind in python.exported().items():
        if inspect.isclass(kind):
            found.update(_tuples(name, kind))
            if _is_part(kind):
                found.update(_fields(f"field {name}", kind()))
    return found


def _is_part(kind: type) -> bool:
    return hasattr(raftify_ffi, "Replicated") and issubclass(kind, raftify_ffi.Replicated)


def _is_named_tuple(kind: object) -> bool:
    return python.is_ours(kind) and issubclass(kind, tuple) and hasattr(kind, "_fields")


def _tuples(name: str, kind: type) -> Iterator[tuple[str, str]]:
    """Yields the fields of a named tuple. One without a public name is recorded under the members that return it."""
    if _is_named_tuple(kind):
        yield f"tuple {name}", f"= {', '.join(kind._fields)}"
    for member in python.members(kind):
        hidden = [one for one in _classes_in(_annotation(kind, member)) if one not in python.exported().values()]
        if shapes := [", ".join(one._fields) for one in hidden if _is_named_tuple(one)]:
            yield f"tuple in {name}.{member}", f"= {'; '.join(shapes)}"


def _annotation(kind: type, name: str) -> Any:
    """Returns the type of a field, or of the result of a method, property, command or query."""
    home = next((base for base in kind.__mro__ if name in inspect.get_annotations(base)), None)
    if home is None:
        member = inspect.getattr_static(kind, name, None)
        return python.result_annotation(getattr(member, "function", member))
    annotation = inspect.get_annotations(home)[name]
    return python.evaluated(getattr(annotation, "__forward_arg__", annotation), vars(sys.modules[home.__module__]))


def _classes_in(annotation: Any) -> Iterator[Any]:
    yield typing.get_origin(annotation) or annotation
    for argument in typing.get_args(annotation):
        yield from _classes_in(argument)


def _fields(path: str, part: Any) -> Iterator[tuple[str, str]]:
    """Yields the public fields of a part, and the public members of the parts in them."""
    for name in dir(part):
        if name.startswith("_") or name == "raft":
            continue
        value = getattr(part, name)
        if inspect.ismethod(value):
            yield f"{path}.{name}", _by_position(value)
        elif _is_part(type(value)):
            if type(value) not in python.exported().values():
                yield from _fields(f"{path}.{name}", value)
        elif not callable(value):
            built_in = next(base for base in type(value).__mro__ if base.__module__ == "builtins")
            yield f"{path}.{name}", "attribute" if built_in is object else f"instance of {built_in.__name__}"


def _by_position(method: Any) -> str:
    """Returns the form of a method without the names of its positional parameters."""
    parameters = [
        one.replace(
            annotation=one.empty, kind=one.POSITIONAL_ONLY if one.kind is one.POSITIONAL_OR_KEYWORD else one.kind
        )
        for one in inspect.signature(method).parameters.values()
    ]
    return str(inspect.Signature(parameters))
