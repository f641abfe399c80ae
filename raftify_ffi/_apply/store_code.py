"""Identifies the code of an application's own store, so that nodes can tell a fix from a closed connection (S17).

The id covers the loaded bytecode of the store's class and of its attributes' classes, and of the application's functions
and classes that these name. It leaves out data, which may differ from node to node, and installed packages.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Container, Iterator
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from .._util.imported_files import globals_of, packages_of
from .._util.module_origins import is_application

#: The wrappers of functions, with the attribute that holds the function.
_WRAPPERS: Final[dict[type, str]] = {
    MethodType: "__func__",
    classmethod: "__func__",
    staticmethod: "__func__",
    partial: "func",
    property: "fget",
}


def store_code_id(store: object) -> int:
    """Returns a number that is the same in every process that runs this code on the same version of Python."""
    packages = packages_of(type(store))
    pending: list[Any] = [type(store)]
    with suppress(AttributeError):  # it has only slots
        for value in list(object.__getattribute__(store, "__dict__").values()):
            pending += (value, type(value))

    seen: dict[int, object] = {}
    texts = set()
    while pending:
        value = pending.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value

        # `isinstance` would run the code of a lazy proxy.
        kind = type(value)
        if kind in _WRAPPERS:
            pending.append(getattr(value, _WRAPPERS[kind]))
        elif issubclass(kind, type) and _is_application_class(value, packages):
            pending += (*value.__bases__, *vars(value).values())
        elif kind is FunctionType:
            pending.append(vars(value).get("__wrapped__"))
            if _is_application_module(value.__globals__, packages):
                texts.add(_text_of(value.__code__))
                pending += _named_by(value, packages)

    digest = hashlib.sha256("\n".join(sorted(texts)).encode("utf-8", "replace")).digest()
    return int.from_bytes(digest[:8], "big")


def _is_application_class(cls: type, packages: Container[str]) -> bool:
    module = sys.modules.get(cls.__module__)
    return module is None or _is_application_module(globals_of(module), packages)


def _is_application_module(names: dict[str, Any], packages: Container[str]) -> bool:
    return is_application(str(names.get("__name__")), names.get("__file__"), packages)


def _named_by(function: FunctionType, packages: Container[str]) -> Iterator[object]:
    """Yields the values of a function's closure and global names, including those like `module.name`."""
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents

    names = set(_names_in(function.__code__))
    scopes = [function.__globals__]
    for scope in scopes:
        for name in names:
            value = scope.get(name)
            if not issubclass(type(value), ModuleType):
                yield value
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
