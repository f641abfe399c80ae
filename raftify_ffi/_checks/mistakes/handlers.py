"""Works out which functions a call may reach through a dict or a list that exists outside it, as in `HANDLERS[event](…)`."""

import ast
import functools
import gc
import itertools
import types
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from ..._replicated.definition.methods import Method
from ..._replicated.versions.sources import syntax_of
from .handler_keys import SCALARS, HandlerKeys
from .names import UNKNOWN, Attributes, Bound, Instance, Scope, class_of, is_a, unbind
from .syntax import nodes_in, variable_name

#: A container may be a large table of data, which must not slow the start.
_MAX_ITEMS: Final = 500
_MAX_PARTS: Final = 100
_SEQUENCES: Final = (list, tuple, set, frozenset)
_MAPPINGS: Final = (dict, types.MappingProxyType)
#: The class attributes that stand for a slot, and for a field of a NamedTuple.
_FIELD_DESCRIPTORS: Final = (types.MemberDescriptorType, type(vars(Instance)["annotation"]))
#: What these return has the items of their argument.
_COPYING_FUNCTIONS: Final = (list, tuple, sorted, reversed)


class Handlers:
    """Knows the expressions of one function that select from such a container, and the variables that they assign."""

    def __init__(self, scope: Scope, attributes: Attributes, keys: HandlerKeys) -> None:
        self._scope = scope
        self._attributes = attributes
        self._keys = keys
        self.variables: dict[str, list[Any]] = {}

    def selected_by(self, node: ast.expr) -> list[Any]:
        """Returns the objects that the expression may take from a container."""
        match node:
            case ast.Name(id=name):
                return self.variables.get(name, [])
            case ast.NamedExpr(value=value):
                return self.selected_by(value)
            case ast.Subscript(value=container, slice=ast.Slice()):
                return self._containers(container)
            case ast.Subscript(value=container, slice=key):
                return self._items(self._containers(container), key)
            case ast.Attribute(value=owner, attr=name):
                return _objects(self._attribute_of(one, name) for one in self.selected_by(owner))
            case ast.BoolOp(values=options):
                return [one for option in options for one in self.selected_by(option)]
            case ast.IfExp(body=body, orelse=orelse):
                return self.selected_by(body) + self.selected_by(orelse)
            case ast.Call():
                return self._results_of(node)
        return []

    def elements_of(self, node: ast.expr) -> list[Any]:
        """Returns the objects that a loop over the expression may yield."""
        return _objects(item for container in self._containers(node) for item in _elements(container))

    def assign(self, target: ast.expr, values: list[Any]) -> None:
        if isinstance(target, ast.Name):
            self.variables[target.id] = values
        elif isinstance(target, (ast.Tuple, ast.List)):
            rows = [_elements(one) for one in values if is_a(one, (tuple, list))]
            for number, inner in enumerate(target.elts):
                self.assign(inner, _objects(row[number] for row in rows if len(row) == len(target.elts)))

    def hide(self, parameters: ast.arguments) -> None:
        """Forgets the variables that have the names of a nested function's parameters."""
        for one in ast.walk(parameters):
            if isinstance(one, ast.arg):
                self.variables.pop(one.arg, None)

    def _attribute_of(self, owner: Any, name: str) -> Any:
        found = self._attributes.get(owner, name)
        if is_a(found, _FIELD_DESCRIPTORS) and not is_a(owner, (type, Instance)):
            with suppress(AttributeError):  # the slot is empty
                return found.__get__(owner)
        return found

    def _containers(self, node: ast.expr) -> list[Any]:
        found = self.selected_by(node)
        if not found and isinstance(node, (ast.Name, ast.Attribute)):
            found = [self._named(node)]
        return [one for one in found if is_a(one, (*_SEQUENCES, *_MAPPINGS)) and not is_a(one, (Instance, Bound))]

    def _named(self, node: ast.Name | ast.Attribute) -> Any:
        """Also finds a class attribute that is annotated, or that is reached through `type(self)`."""
        found = self._scope.resolve(node)
        if isinstance(node, ast.Name) or (found is not UNKNOWN and not is_a(found, Instance)):
            return found

        match node.value:
            case ast.Call(func=ast.Name(id="type"), args=[owner]) | ast.Attribute(value=owner, attr="__class__"):
                instance = self._scope.resolve(owner)
            case owner:
                instance = self._scope.resolve(owner)
        return self._attributes.of_class(class_of(instance), node.attr) if is_a(instance, Instance) else UNKNOWN

    def _results_of(self, call: ast.Call) -> list[Any]:
        match call:
            case ast.Call(func=ast.Attribute(value=owner, attr="get"), args=[key, *defaults]):
                mappings = [one for one in self._containers(owner) if is_a(one, _MAPPINGS)]
                return self._items(mappings, key) + [one for default in defaults for one in self.selected_by(default)]
            case ast.Call(func=ast.Attribute(value=owner, attr="values")):
                return [[value for _, value in _entries(one)] for one in self._containers(owner)]
            case ast.Call(func=ast.Attribute(value=owner, attr="items")):
                return [_entries(one) for one in self._containers(owner)]
            case ast.Call(func=ast.Name() as callee, args=[argument, *_]):
                function = self._scope.resolve(callee)
                if function is enumerate:
                    return [list(enumerate(_elements(one))) for one in self._containers(argument)]
                if any(function is one for one in _COPYING_FUNCTIONS):
                    return [_elements(one) for one in self._containers(argument)]
        return [Instance(one) for one in self.selected_by(call.func) if is_a(one, type)]

    def _items(self, containers: list[Any], key: ast.expr) -> list[Any]:
        if not containers:
            return []

        keys = self._keys.values_of(key)
        if UNKNOWN in keys:
            return _objects(value for container in containers for _, value in _entries(container))
        return _objects(_item(container, one) for container in containers for one in keys)


def as_function(handler: Any) -> Any:
    """A dict in the body of a class holds its methods with their decorators."""
    if is_a(handler, (staticmethod, classmethod)):
        return handler.__func__
    return handler.function if is_a(handler, Method) else handler


def is_unbound_method(function: Any) -> bool:
    return is_a(function, types.FunctionType) and function.__code__.co_varnames[:1] == ("self",)


def may_call_arguments(function: Any) -> bool:
    """Many functions, such as `callable` or a helper that checks for None, only look at a function that they get."""
    if any(function is one for one in (map, filter, sorted, min, max, functools.partial, functools.reduce)):
        return True

    function = unbind(function)[0]
    tree = syntax_of(function) if is_a(function, types.FunctionType) else None
    nodes = [] if tree is None else nodes_in(tree)
    parameters = {node.arg for node in nodes if isinstance(node, ast.arg)}
    return any(isinstance(node, ast.Call) and variable_name(node.func) in parameters for node in nodes)


def _objects(values: Iterable[Any]) -> list[Any]:
    """Leaves out the values that lead to no further function. One record of plain data has the methods of them all."""
    objects: dict[object, Any] = {}
    for one in itertools.islice(values, _MAX_ITEMS):
        if one is not UNKNOWN and type(one) not in SCALARS:
            objects.setdefault(_classes_of_plain_data(one) or id(one), one)
    return list(objects.values())


def _classes_of_plain_data(value: Any) -> tuple[type[Any], frozenset[type[Any]]] | None:
    """Returns its class and those of its parts, or None if it may contain a function."""
    parts = [value]
    for part in parts:  # it grows meanwhile
        if callable(part) or is_a(part, (Instance, Bound)) or len(parts) > _MAX_PARTS:
            return None
        # The garbage collector tracks every function, and everything that holds one.
        parts += [one for one in filter(gc.is_tracked, gc.get_referents(part)) if one is not type(part)]
    return type(value), frozenset(map(type, parts))


def _entries(container: Any) -> list[tuple[Any, Any]]:
    """Returns the first keys and values, or indexes and items, without running the methods of a subclass."""
    entries: Iterable[tuple[Any, Any]]
    if is_a(container, dict):
        entries = dict.items(container)
    elif is_a(container, types.MappingProxyType):
        entries = container.items()
    else:
        base: Any = next(base for base in _SEQUENCES if is_a(container, base))
        entries = enumerate(base.__iter__(container))
    return list(itertools.islice(entries, _MAX_ITEMS))


def _elements(container: Any) -> list[Any]:
    is_mapping = is_a(container, _MAPPINGS)
    return [key if is_mapping else value for key, value in _entries(container)]


def _item(container: Any, key: Any) -> Any:
    if is_a(container, dict):
        return dict.get(container, key, UNKNOWN)
    if is_a(container, types.MappingProxyType):
        return container.get(key, UNKNOWN)

    is_in_range = type(container) in (list, tuple) and type(key) is int and -len(container) <= key < len(container)
    return container[key] if is_in_range else UNKNOWN
