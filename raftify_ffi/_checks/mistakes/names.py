"""Works out what the expressions in a function refer to, without running any code of the application.

The result is the object itself if it exists outside the call, an `Instance` if only its type is known, a `Bound` method,
or `UNKNOWN`.
"""

import ast
import builtins
import datetime
import functools
import importlib.util
import inspect
import random
import sys
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from ..._replicated.definition.methods import Method
from ..._replicated.definition.replicated import Replicated, layout_of

UNKNOWN: Final[Any] = object()

_COLLECTIONS: Final = (list, tuple, set, frozenset, dict, Iterable, Mapping, Sequence)
#: The classes of the values that an annotation's name may have, as an alias such as `Drafts = list[Draft]` does.
_ANNOTATIONS: Final = (type, types.GenericAlias, types.UnionType, type(typing.Annotated[int, 0]))
_ITEM_METHODS: Final = ("get", "pop", "setdefault")
#: An unknown object that has such an attribute is more likely a built-in one than a record.
_BUILTIN_ATTRIBUTES: Final = frozenset(
    name for cls in (dict, list, set, str, bytes, int, datetime.datetime, random.Random) for name in dir(cls)
)


class Instance(NamedTuple):
    annotation: Any
    #: Whether the annotation is only a hint, as for the items of a `list[Base]` parameter. The object's class may differ.
    is_inferred: bool = False


class Bound(NamedTuple):
    function: Callable[..., Any]
    #: What its first parameter refers to.
    receiver: Any
    #: Whether only such a hint leads to this method.
    is_inferred: bool = False


def is_a(value: Any, classes: Any) -> bool:
    """Unlike `isinstance`, it does not make a lazy proxy load its object."""
    return issubclass(type(value), classes)


def is_inferred(value: Any) -> bool:
    return is_a(value, (Instance, Bound)) and bool(value.is_inferred)


def class_of(value: Any) -> Any:
    """Returns the class of an object or an `Instance`."""
    if not is_a(value, Instance):
        return type(value)
    annotation = value.annotation
    return annotation if is_a(annotation, type) else typing.get_origin(annotation) or annotation


def instance_of(annotation: Any) -> Any:
    """Ignores `Annotated`, and the None of an optional value."""
    if is_a(annotation, type):
        return UNKNOWN if annotation is Any else Instance(annotation)

    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return instance_of(arguments[0])
    if origin in (typing.Union, types.UnionType):
        options = [one for one in arguments if one is not type(None)]
        return instance_of(options[0]) if len(options) == 1 else UNKNOWN
    return Instance(annotation) if is_a(origin, type) else UNKNOWN


def _inferred(value: Any) -> Any:
    return value._replace(is_inferred=True) if is_a(value, (Instance, Bound)) else value


def _part_of(container: Instance, annotation: Any) -> Any:
    part = instance_of(annotation)
    return _inferred(part) if container.is_inferred else part


class Attributes:
    """Looks up attributes. `classes` lists the types in the state and in the commands' arguments."""

    def __init__(self, classes: Iterable[type[Any]]) -> None:
        self._classes = list(dict.fromkeys(classes))
        self._field_types: Callable[[Any], dict[str, Any]] = functools.cache(_field_types)
        self.of_class: Callable[[Any, str], Any] = functools.cache(_class_attribute)
        self._of_unknown = functools.cache(self._guess)
        self._of_instance: Callable[[Any, str], Any] = functools.cache(self._look_up_on_instance)

    def get(self, owner: Any, name: str) -> Any:
        if owner is UNKNOWN:
            return self._of_unknown(name)
        if is_a(owner, Instance) and owner.is_inferred:
            guessed = self._of_unknown(name)  # a class in the state may override the method
            return _inferred(self._of_instance(class_of(owner), name)) if guessed is UNKNOWN else guessed
        if is_a(owner, Instance):
            return self._of_instance(class_of(owner), name)
        if is_a(owner, types.ModuleType):
            return object.__getattribute__(owner, "__dict__").get(name, UNKNOWN)
        if is_a(owner, random.Random) or (is_a(owner, type) and issubclass(owner, datetime.date)):
            return getattr(owner, name, UNKNOWN)
        if is_a(owner, type):
            return bind(self.of_class(owner, name), owner, receiver=None)

        cls = type(owner)
        value = inspect.getattr_static(owner, name, UNKNOWN)
        return bind(value, cls, owner) if value is self.of_class(cls, name) else value

    def _look_up_on_instance(self, cls: type[Any], name: str) -> Any:
        if name in self._field_types(cls):
            return instance_of(self._field_types(cls)[name])
        if (attribute := self.of_class(cls, name)) is not UNKNOWN:
            return bind(attribute, cls, Instance(cls))

        guessed = self._of_unknown(name)  # an annotation may name a base class
        is_of_subclass = is_a(guessed, Bound) and cls in class_of(guessed.receiver).__mro__
        return _inferred(guessed) if is_of_subclass and len(_subclasses_that_define(cls, name)) <= 1 else UNKNOWN

    def _guess(self, name: str) -> Any:
        """Assumes that a method is that of a class in the state, if nothing else there has its name."""
        if name in _BUILTIN_ATTRIBUTES:
            return UNKNOWN
        owners = [
            cls for cls in self._classes if self.of_class(cls, name) is not UNKNOWN or name in self._field_types(cls)
        ]
        found = self.get(Instance(owners[0]), name) if len(owners) == 1 else UNKNOWN
        return found if is_a(found, Bound) else UNKNOWN


def _class_attribute(cls: type[Any], name: str) -> Any:
    return next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), UNKNOWN)


def _subclasses_that_define(cls: type[Any], name: str) -> set[type[Any]]:
    found = {cls} if name in vars(cls) else set()
    return found.union(*(_subclasses_that_define(one, name) for one in type.__subclasses__(cls)))


def _field_types(cls: type[Any]) -> dict[str, Any]:
    with suppress(Exception):  # the names in annotations need not resolve
        if not issubclass(cls, Replicated):
            return typing.get_type_hints(cls)

        layout = layout_of(cls)
        fields = {name: kind.annotation for name, kind in layout.fields.items()}
        for name, part in layout.parts.items():
            fields[name] = part.cls if part.key is None else types.GenericAlias(dict, (part.key.annotation, part.cls))
        return fields
    return {}


def bind(attribute: Any, cls: type[Any], receiver: Any) -> Any:
    """Returns what an attribute of a class yields on an object, or on the class itself if `receiver` is None."""
    if is_a(attribute, staticmethod):
        return attribute.__func__
    if is_a(attribute, classmethod):
        return Bound(attribute.__func__, cls)
    if is_a(attribute, (property, functools.cached_property)):
        getter = attribute.fget if is_a(attribute, property) else attribute.func
        return UNKNOWN if receiver is None else Bound(getter, receiver)

    function = attribute.function if is_a(attribute, Method) else attribute
    if is_a(function, types.FunctionType):
        return Bound(function, Instance(cls) if receiver is None else receiver)
    return attribute


def unbind(target: Any) -> tuple[Any, Any]:
    """Returns the function behind a method, and its receiver. Anything else has the receiver `UNKNOWN`."""
    if is_a(target, Bound):
        return target.function, target.receiver
    if is_a(target, types.MethodType):
        return target.__func__, target.__self__
    return target, UNKNOWN


def wrapped_by(function: Any) -> Any:
    """Returns the function behind a decorator or a `partial`, or None."""
    if is_a(function, functools.partial):
        return function.func
    if is_a(function, (types.FunctionType, functools._lru_cache_wrapper)):
        return vars(function).get("__wrapped__")
    return None


def identity_of(receiver: Any) -> int:
    return id(receiver.annotation if is_a(receiver, Instance) else receiver)


def names_its_receiver(call: ast.Call, target: Any, scope: Scope) -> bool:
    """Recognises a call such as `Base.method(self)`, where `target` is what the callee resolves to."""
    is_method = is_a(unbind(target)[1], Instance)
    return is_method and isinstance(call.func, ast.Attribute) and is_a(scope.resolve(call.func.value), type)


class Scope:
    """The names of one function. A variable refers to whatever the source has last assigned to it."""

    def __init__(self, function: types.FunctionType, receiver: Any, attributes: Attributes) -> None:
        self._globals = function.__globals__
        self.receiver = receiver
        self._attributes = attributes

        code = function.__code__
        self.variables: dict[str, Any] = dict.fromkeys((*code.co_varnames, *code.co_cellvars), UNKNOWN)
        for name, cell in zip(code.co_freevars, function.__closure__ or ()):
            self.variables[name] = UNKNOWN
            with suppress(ValueError):  # the cell is empty
                self.variables[name] = cell.cell_contents

    def declare_parameters(self, arguments: ast.arguments, receiver: Any = UNKNOWN) -> None:
        positional = [*arguments.posonlyargs, *arguments.args]
        for one in filter(None, (*positional, *arguments.kwonlyargs, arguments.vararg, arguments.kwarg)):
            self.variables[one.arg] = UNKNOWN if one.annotation is None else self._parameter(one.annotation)
        if positional and receiver is not UNKNOWN:
            self.variables[positional[0].arg] = receiver

    def _parameter(self, annotation: ast.expr) -> Any:
        named = self.resolve(annotation)
        return instance_of(named) if is_a(named, type) else _inferred(instance_of(self._type(annotation)))

    def _type(self, node: ast.expr) -> Any:
        """Returns the type that an annotation stands for, without None and metadata, or else `Any`."""
        match node:
            case ast.Constant(value=str(text)):
                with suppress(SyntaxError):
                    return self._type(ast.parse(text, mode="eval").body)
            case (
                ast.BinOp(left=inner, right=ast.Constant(value=None))
                | ast.BinOp(left=ast.Constant(value=None), right=inner)
            ):
                return self._type(inner)
            case ast.Subscript(value=generic, slice=items):
                return self._generic_type(generic, items.elts if isinstance(items, ast.Tuple) else [items])
            case ast.Name() | ast.Attribute():
                found = self.resolve(node)
                return found if is_a(found, _ANNOTATIONS) and not _is_interface(found) else Any
        return ... if isinstance(node, ast.Constant) and node.value is ... else Any

    def _generic_type(self, generic: ast.expr, items: list[ast.expr]) -> Any:
        origin = self.resolve(generic)
        if origin is typing.Annotated or origin is typing.Optional:
            return self._type(items[0])

        if is_a(origin, type(typing.List)):  # noqa: UP006  (the class of all such aliases)
            origin = typing.get_origin(origin)
        if any(origin is one for one in _COLLECTIONS):
            return types.GenericAlias(origin, tuple(map(self._type, items)))
        return Any

    def assign(self, target: ast.expr, value: Any) -> None:
        if isinstance(target, ast.Name):
            self.variables[target.id] = value
        elif isinstance(target, (ast.Tuple, ast.List)):
            item_types = _type_arguments(value) if class_of(value) is tuple else ()
            is_known = len(item_types) == len(target.elts)
            for number, inner in enumerate(target.elts):
                self.assign(inner, _part_of(value, item_types[number]) if is_known else UNKNOWN)

    def add_import(self, statement: ast.Import | ast.ImportFrom) -> None:
        """Knows only the modules that are loaded already."""
        for alias in statement.names:
            if isinstance(statement, ast.Import):
                module = alias.name if alias.asname else alias.name.partition(".")[0]
                self.variables[alias.asname or module] = sys.modules.get(module, UNKNOWN)
                continue

            relative = "." * statement.level + (statement.module or "")
            with suppress(ImportError):
                origin = sys.modules.get(importlib.util.resolve_name(relative, self._globals.get("__package__")))
                self.variables[alias.asname or alias.name] = getattr(origin, "__dict__", {}).get(alias.name, UNKNOWN)

    def resolve(self, node: ast.expr) -> Any:
        if isinstance(node, ast.Name):
            if node.id in self.variables:
                return self.variables[node.id]
            return self._globals.get(node.id, vars(builtins).get(node.id, UNKNOWN))
        if isinstance(node, ast.Attribute):
            return self._attribute(node)
        if isinstance(node, ast.Subscript):
            container = self.resolve(node.value)
            return container if isinstance(node.slice, ast.Slice) else _item_of(container)
        if isinstance(node, ast.Call):
            return self._result_of(node)
        return UNKNOWN

    def element_of(self, node: ast.expr) -> Any:
        """Returns what a loop over the expression yields."""
        container = self.resolve(node)
        arguments = _type_arguments(container)
        if class_of(container) is tuple:
            return _inferred(instance_of(arguments[0])) if arguments[-1:] == (...,) else UNKNOWN
        return _part_of(container, arguments[0]) if arguments else UNKNOWN

    def _attribute(self, node: ast.Attribute) -> Any:
        match node.value:
            # Resolving any other callee here would double the work at each link of a chain of calls.
            case ast.Call(func=ast.Name() as callee) if self.resolve(callee) is super:
                return self._inherited(node.attr)

        owner = self.resolve(node.value)
        is_opaque = is_a(owner, Bound)  # the result of a property
        return self._attributes.get(UNKNOWN if is_opaque else owner, node.attr)

    def _inherited(self, name: str) -> Any:
        cls = self.receiver if is_a(self.receiver, type) else class_of(self.receiver)
        defining_class = self.variables.get("__class__")
        if not is_a(defining_class, type) or defining_class not in cls.__mro__:
            return UNKNOWN

        bases = cls.__mro__[cls.__mro__.index(defining_class) + 1 :]
        attribute = next((vars(base)[name] for base in bases if name in vars(base)), UNKNOWN)
        return bind(attribute, cls, Instance(cls))

    def _result_of(self, call: ast.Call) -> Any:
        if not isinstance(call.func, ast.Attribute):
            return self._result_of_function(self.resolve(call.func), call)

        owner, name = self.resolve(call.func.value), call.func.attr
        arguments = _type_arguments(owner)
        if arguments and name in _ITEM_METHODS:
            return _item_of(owner)
        if arguments and name == "values":
            return _part_of(owner, types.GenericAlias(list, arguments[-1:]))
        if arguments and name in ("items", "scan"):
            return _part_of(owner, types.GenericAlias(list, (types.GenericAlias(tuple, arguments),)))
        if is_a(owner, (types.ModuleType, type)):
            return self._result_of_function(self._attributes.get(owner, name), call)
        return UNKNOWN

    def _result_of_function(self, function: Any, call: ast.Call) -> Any:
        if call.args and any(function is one for one in (list, sorted, reversed)):
            return self.resolve(call.args[0])
        if function is zip or function is enumerate:
            elements = map(self.element_of, call.args)
            kinds = [one.annotation if is_a(one, Instance) else Any for one in elements]
            row = kinds if function is zip else [int, *kinds[:1]]
            return Instance(types.GenericAlias(list, (types.GenericAlias(tuple, tuple(row)),)), is_inferred=True)
        return Instance(function) if is_a(function, type) and function is not type else UNKNOWN


def _is_interface(annotation: Any) -> bool:
    """Such a class does not show the code of its methods."""
    if not is_a(annotation, type):
        return False
    return annotation is object or inspect.isabstract(annotation) or typing.Protocol in annotation.__bases__


def _type_arguments(value: Any) -> tuple[Any, ...]:
    return typing.get_args(value.annotation) if is_a(value, Instance) else ()


def _item_of(container: Any) -> Any:
    arguments = _type_arguments(container)
    if arguments and issubclass(class_of(container), (Mapping, list)):
        return _part_of(container, arguments[-1])
    return UNKNOWN
