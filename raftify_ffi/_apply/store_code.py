"""Identifies the code of an application's own store, so that nodes can tell a fix from a closed connection (S17).

The id covers the loaded bytecode of the store's class, and of the application's functions and classes that it reaches
through names, attributes and small collections. It leaves out installed packages, and all data but constant flags,
because data may differ from node to node.
"""

import hashlib
import sys
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache, partial, partialmethod
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from .._util.imported_files import globals_of, packages_of
from .._util.module_origins import is_application

#: The wrappers of functions, with the attribute that holds the function.
_WRAPPERS: Final[dict[type, str]] = {
    MethodType: "__func__",
    cached_property: "func",
    classmethod: "__func__",
    staticmethod: "__func__",
    partial: "func",
    partialmethod: "func",
    property: "fget",
    type(lru_cache(id)): "__wrapped__",
}
#: How many levels of attributes are searched for code, below an object that the store has or names.
_MAX_DEPTH: Final = 2
#: A larger collection holds data rather than handlers, and would slow the start.
_MAX_ITEMS: Final = 256


def store_code_id(store: object) -> int:
    """Returns a number that is the same in every process that runs this code on the same version of Python."""
    packages = packages_of(type(store))
    pending: list[tuple[Any, int]] = [(type(store), 0)]
    with suppress(Exception):  # it has only slots, or is a proxy
        pending += [(value, 0) for value in _attributes_of(store)]

    seen: dict[tuple[int, int], object] = {}
    texts: set[str] = set()
    while pending:
        value, depth = pending.pop()
        if (id(value), depth) in seen:
            continue
        seen[id(value), depth] = value

        with suppress(Exception):  # an unusual object must not keep the node from starting
            pending += [(part, 0) for part in _code_behind(value, packages)]
            pending += _contents_of(value, depth, packages)
            texts.update(_texts_of(value, packages))

    digest = hashlib.sha256("\n".join(sorted(texts)).encode("utf-8", "replace")).digest()
    return int.from_bytes(digest[:8], "big")


def _texts_of(value: Any, packages: Container[str]) -> Iterator[str]:
    """Yields what an application's function or class adds to the id."""
    if type(value) is FunctionType and _is_application_module(value.__globals__, packages):
        yield _text_of((value.__code__, _default_flags(value)))
        yield from _constant_flags(_globals_named_by(value, packages))
    elif issubclass(type(value), type) and _is_application_class(value, packages):
        yield from _constant_flags(vars(value).items())


def _code_behind(value: Any, packages: Container[str]) -> Iterator[object]:
    """Yields what a wrapper, a class or a function refers to, and the class of any other object."""
    kind = type(value)  # `isinstance` would run the code of a lazy proxy
    if kind in _WRAPPERS:
        yield getattr(value, _WRAPPERS[kind])
    elif issubclass(kind, type):
        if _is_application_class(value, packages):
            yield from (*value.__bases__, *vars(value).values())
    elif kind is FunctionType:
        yield vars(value).get("__wrapped__")
        if _is_application_module(value.__globals__, packages):
            yield from _defaults_of(value)
            yield from _closure_of(value)
            yield from (named for _, named in _globals_named_by(value, packages))
    else:
        yield kind


def _contents_of(value: Any, depth: int, packages: Container[str]) -> list[tuple[object, int]]:
    """Returns the items of a table of handlers, or the attributes of an application's object, with their depths."""
    kind = type(value)
    if depth >= _MAX_DEPTH or issubclass(kind, type):
        return []
    if kind in (dict, list, tuple) and len(value) <= _MAX_ITEMS:
        return [(item, _MAX_DEPTH) for item in (value.values() if kind is dict else value)]
    if _is_application_class(kind, packages):
        return [(attribute, depth + 1) for attribute in _attributes_of(value)]
    return []


def _attributes_of(value: object) -> list[object]:
    attributes = object.__getattribute__(value, "__dict__")
    return list(attributes.values()) if len(attributes) <= _MAX_ITEMS else []


def _defaults_of(function: FunctionType) -> tuple[object, ...]:
    return (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())


def _default_flags(function: FunctionType) -> tuple[object, ...]:
    """Other defaults may be settings of this node, such as a path."""
    return tuple(default for default in _defaults_of(function) if type(default) is bool)


def _constant_flags(variables: Iterable[tuple[str, object]]) -> list[str]:
    """Other constants may differ from node to node, and a variable in lower case may be state."""
    return [f"{name}={value}" for name, value in variables if type(value) is bool and name.isupper()]


def _is_application_class(cls: type, packages: Container[str]) -> bool:
    module = sys.modules.get(cls.__module__)
    return module is None or _is_application_module(globals_of(module), packages)


def _is_application_module(names: dict[str, Any], packages: Container[str]) -> bool:
    return is_application(str(names.get("__name__")), names.get("__file__"), packages)


def _closure_of(function: FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def _globals_named_by(function: FunctionType, packages: Container[str]) -> Iterator[tuple[str, object]]:
    """Yields the global names that a function uses, including those like `module.name`, with their values."""
    names = set(_names_in(function.__code__))
    scopes = [function.__globals__]
    for scope in scopes:
        for name in names:
            value = scope.get(name)
            if not issubclass(type(value), ModuleType):
                yield name, value
                continue

            inner = globals_of(value)
            is_new = all(inner is not known for known in scopes)
            if is_new and _is_application_module(inner, packages):
                scopes.append(inner)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)


def _text_of(constant: object) -> str:
    """Leaves out paths, line numbers and the order of sets."""
    if isinstance(constant, CodeType):
        return _text_of((constant.co_name, constant.co_code, constant.co_names, constant.co_consts))
    if isinstance(constant, tuple):
        return f"({','.join(map(_text_of, constant))})"
    if isinstance(constant, frozenset):
        return f"{{{','.join(sorted(map(_text_of, constant)))}}}"
    return hex(constant) if type(constant) is int else repr(constant)  # `repr` limits an integer's digits
