"""Recognises a `model_copy` that changes a field, and carries on the outdated value of a `cached_property`.

Only a node on which something has read the property since its last restart has such a value.
"""

from __future__ import annotations

import ast
import functools
import types
from collections.abc import Iterable, Iterator
from typing import Any

from ..._replicated.definition.interface import Interface
from ..._replicated.versions.sources import syntax_of
from ..._util.models import is_model
from .names import is_a
from .passed_fields import is_of_model_library
from .sources import Source
from .syntax import nodes_in


class CachedProperties:
    def __init__(self, interface: Interface, records: Iterable[type[Any]]) -> None:
        """`records` lists the classes in the state and in the commands' arguments."""
        self._models: list[Any] = [cls for cls in dict.fromkeys(records) if is_model(cls)]
        #: Rows and arguments are decoded for each use, so they start without cached values on every node.
        self._kept = {cls for field in interface.fields.values() if field.table is None for _, cls in field.own.classes}

    def outdated_by_copy(
        self, cls: Any, changed: set[str] | None, nodes: list[ast.AST], *, is_only_dumped: bool
    ) -> list[Source]:
        """`cls` and the `changed` fields are None if they are not known. `nodes` lists those of the copying function."""
        candidates = [cls]
        if cls is None:
            candidates = [one for one in self._models if one.model_fields.keys() >= (changed or set())]

        found = [list(self._outdated(one, changed)) for one in candidates]
        if not all(found):
            return []

        outdated = [(owner, name) for pairs in found for owner, name in pairs if not _discards(nodes, name)]
        if is_only_dumped:
            outdated = [(owner, name) for owner, name in outdated if name in owner.model_computed_fields]
        return [_source(owner, name) for owner, name in outdated]

    def _outdated(self, cls: Any, changed: set[str] | None) -> Iterator[tuple[Any, str]]:
        if cls not in self._kept or not is_model(cls):
            return
        if not all(map(is_of_model_library, (cls.model_copy, cls.__copy__))):
            return  # the application's own method may discard the values

        attributes = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
        for name, value in attributes.items():
            if is_a(value, functools.cached_property):
                used = _names_used_by(value, attributes)
                if changed is None or (changed and used is None) or changed.intersection(used or ()):
                    yield cls, name


def _names_used_by(attribute: Any, attributes: dict[str, Any]) -> set[str] | None:
    """Returns the names in a property and in the methods that it uses, or None if it may read any field."""
    names: set[str] = set()
    pending = [attribute]
    while pending:
        function = _function_of(pending.pop())
        if function is None:
            continue
        if is_of_model_library(function):  # such as `model_dump`
            return None

        codes = [function.__code__]
        for code in codes:  # it grows meanwhile
            codes += [one for one in code.co_consts if isinstance(one, types.CodeType)]
            pending += [attributes[name] for name in code.co_names if name in attributes and name not in names]
            names.update(code.co_names)
        if _passes_self(function):
            return None
    return names


def _function_of(attribute: Any) -> types.FunctionType | None:
    if is_a(attribute, functools.cached_property):
        attribute = attribute.func
    elif is_a(attribute, property):
        attribute = attribute.fget
    return attribute if is_a(attribute, types.FunctionType) else None


def _passes_self(function: types.FunctionType) -> bool:
    """Returns whether a method uses `self` for anything but its attributes. One without source may."""
    tree = syntax_of(function)
    if tree is None:
        return True

    nodes = nodes_in(tree)
    receiver = function.__code__.co_varnames[:1]
    owners = {node.value for node in nodes if isinstance(node, ast.Attribute)}
    return any(isinstance(node, ast.Name) and node.id in receiver and node not in owners for node in nodes)


def _discards(nodes: list[ast.AST], name: str) -> bool:
    """Recognises `del copy.name`, `copy.name = …` and `copy.__dict__.pop("name", None)`."""
    for node in nodes:
        if isinstance(node, ast.Constant) and node.value == name:
            return True
        if isinstance(node, ast.Attribute) and node.attr == name and not isinstance(node.ctx, ast.Load):
            return True
    return False


def _source(cls: type[Any], name: str) -> Source:
    where = f"{cls.__name__}.{name}"
    problem = (
        f"changes a copy of a {cls.__name__}, which keeps the outdated value of the cached_property {where} on the nodes "
        "that have read it"
    )
    return Source(where, problem, f"Make {where} a plain `@property`", needs_context=False)
