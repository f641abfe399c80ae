"""Recognises a `model_copy` that changes a field, and carries on the outdated value of a `cached_property`.

Only a node on which something has read the property since its last restart has such a value.
"""

import ast
import functools
import types
from collections.abc import Iterable, Iterator
from typing import Any

from ..._replicated.definition.interface import Interface
from ..._replicated.definition.methods import Method
from ..._replicated.machine.field_access import mentioned_functions, mentioned_names
from ..._replicated.versions.sources import syntax_of
from ..._util.models import is_model
from .names import is_a
from .passed_fields import is_of_model_library
from .sources import Source
from .syntax import name_bound_by, nodes_in


class CachedProperties:
    def __init__(self, interface: Interface, records: Iterable[type[Any]]) -> None:
        """`records` lists the classes in the state and in the commands' arguments."""
        self._models: list[Any] = [cls for cls in dict.fromkeys(records) if is_model(cls)]
        #: Rows and arguments are decoded for each use, so they start without cached values on every node.
        self._kept = {cls for field in interface.fields.values() if field.table is None for _, cls in field.own.classes}
        self.are_stored = any(True for cls in self._models for _ in self._outdated(cls, None))

        self._owners = [cls for _, cls, _ in interface.owners()]
        self._tables = {name for _, _, layout in interface.owners() for name in layout.tables}
        self._commands = {one.function for _, _, layout in interface.owners() for one in layout.commands.values()}

    def origins_in(self, function: types.FunctionType, nodes: list[ast.AST]) -> Origins:
        """`nodes` lists every node in the function."""
        return Origins(
            nodes, self._tables, {cls.__name__ for cls in self._models}, is_command=function in self._commands
        )

    def outdated_by_copy(
        self, cls: Any, changed: set[str] | None, function: types.FunctionType, *, is_only_dumped: bool
    ) -> list[Source]:
        """`cls` and the `changed` fields are None if they are not known. `function` makes the copy."""
        candidates = [cls]
        if cls is None:
            candidates = [one for one in self._models if one.model_fields.keys() >= (changed or set())]

        found = [list(self._outdated(one, changed)) for one in candidates]
        if not all(found):
            return []

        read_names = set() if is_only_dumped else self._names_in_methods
        return [
            _source(owner, name)
            for pairs in found
            for owner, name in pairs
            if (name in read_names or name in owner.model_computed_fields) and not self._discards(function, name)
        ]

    @functools.cached_property
    def _names_in_methods(self) -> set[str]:
        """A property that only callers read is never cached on a node."""
        members = [one for cls in self._owners for base in cls.__mro__ for one in vars(base).values()]
        functions = filter(None, map(_function_of, members))
        return {name for one in functions for name in mentioned_names(one, [*self._owners, *self._models])}

    def _discards(self, function: types.FunctionType, name: str) -> bool:
        """Recognises `del copy.name`, `copy.name = …` and `copy.__dict__.pop(…)`, also in a helper."""
        trees = filter(None, map(syntax_of, mentioned_functions(function, [*self._owners, *self._models])))
        for node in (node for tree in trees for node in nodes_in(tree)):
            match node:
                case ast.Constant(value=text) if text == name:
                    return True
                case ast.Attribute(attr=attribute, ctx=ast.Store() | ast.Del()) if attribute == name:
                    return True
                case (
                    ast.Attribute(value=ast.Attribute(attr="__dict__"), attr="pop")
                    | ast.Subscript(value=ast.Attribute(attr="__dict__"), ctx=ast.Del())
                ):
                    return True
        return False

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


class Origins:
    """Tells where the values in one function come from."""

    def __init__(self, nodes: list[ast.AST], tables: set[str], models: set[str], *, is_command: bool) -> None:
        self._nodes = nodes
        self._tables = tables
        self._models = models
        self.is_command = is_command

    def is_argument(self, node: ast.expr) -> bool:
        """Returns whether this is a command's own argument."""
        return self.is_command and [type(one) for one in self._bindings_of(node)] == [ast.arg]

    def is_decoded_or_new(self, node: ast.expr) -> bool:
        """Returns whether this model has the same cached values on every node."""
        bindings = self._bindings_of(node)
        values = [one.value for one in self._nodes if isinstance(one, ast.Assign) and one.targets[0] in bindings]
        if values and len(values) == len(bindings):
            return all(map(self._is_row_or_new, values))
        return self.is_argument(node) or self._is_row_or_new(node)

    def _is_row_or_new(self, node: ast.expr) -> bool:
        match node:
            case (
                ast.Subscript(value=ast.Attribute(attr=field))
                | ast.Call(func=ast.Attribute(value=ast.Attribute(attr=field), attr="get" | "pop"))
            ):
                return field in self._tables
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(value=ast.Name(id=name), attr="model_validate")):
                return name in self._models
        return False

    def _bindings_of(self, node: ast.expr) -> list[ast.AST]:
        return [one for one in self._nodes if name_bound_by(one) == node.id] if isinstance(node, ast.Name) else []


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
    elif is_a(attribute, Method):
        attribute = attribute.function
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


def _source(cls: type[Any], name: str) -> Source:
    where = f"{cls.__name__}.{name}"
    problem = (
        f"changes a copy of a {cls.__name__}, which keeps the outdated value of the cached_property {where} on the nodes "
        "that have read it"
    )
    return Source(where, problem, f"Make {where} a plain `@property`", needs_context=False, suits_datastore=False)
