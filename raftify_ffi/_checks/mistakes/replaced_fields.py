"""Recognises a field of a new record that gets another value before anything reads its default."""

import ast
import dataclasses
import functools
import inspect
import types
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from ..._replicated.versions.sources import syntax_of
from ..._util.models import is_model
from .names import UNKNOWN, Scope, is_a, names_its_receiver, unbind
from .passed_fields import PassedFields, is_of_model_library
from .syntax import is_variable, nodes_in

_JUMPS: Final = (ast.Return, ast.Break, ast.Continue)


class ReplacedField:
    """One field of the records that one function creates."""

    def __init__(self, cls: type[Any], name: str, scope: Scope, passed: PassedFields) -> None:
        self._cls = cls
        self._name = name
        self._scope = scope
        self._passed = passed

    def is_replaced_after(self, creation: ast.Call) -> bool:
        statement = self._passed.parent_of(creation)
        match statement:
            case ast.Assign(targets=[ast.Name(id=variable)]) | ast.AnnAssign(target=ast.Name(id=variable)):
                block = self._passed.block_of(statement)
            case ast.Expr(value=ast.Call(func=ast.Attribute(attr="model_validate"))):
                return True  # it only validates, and discards the record
            case _:
                return self._changes(creation) or self._replaces_in_copy(creation)

        return self._is_replaced_in(block[block.index(statement) + 1 :], variable)

    def _is_replaced_in(self, block: list[ast.stmt], variable: str) -> bool:
        def uses_in(statement: ast.stmt) -> list[ast.AST]:
            return [one for one in nodes_in(statement) if is_variable(one, variable)]

        def is_ever_stored() -> bool:
            return any(self._is_stored(one) for statement in block for one in uses_in(statement))

        def replaces(record: ast.AST) -> bool:
            return self._changes(record) or (self._replaces_in_copy(record) and not is_ever_stored())

        is_stored = False
        for statement in block:
            found = uses_in(statement)
            relevant = [one for one in found if not self._is_stored(one) and not self._uses_other_field(one)]
            if relevant:
                always_runs = isinstance(statement, (ast.Assign, ast.AnnAssign, ast.Expr, ast.Return))
                return always_runs and all(map(replaces, relevant))

            is_stored |= any(map(self._is_stored, found))
            if is_stored and _may_jump(statement):
                return False
        return False

    def _is_stored(self, record: ast.AST) -> bool:
        """A stored record can still be changed afterwards."""
        match self._passed.parent_of(record):
            case ast.Assign(targets=[ast.Subscript()]) | ast.Call(func=ast.Attribute(attr="append")):
                return True
        return False

    def _uses_other_field(self, record: ast.AST) -> bool:
        attribute = self._passed.parent_of(record)
        if not isinstance(attribute, ast.Attribute) or attribute.attr == self._name:
            return False

        user = self._passed.parent_of(attribute)
        if isinstance(user, ast.Call) and user.func is attribute:
            return False

        declared = inspect.getattr_static(self._cls, attribute.attr, None)
        getter = _syntax_of_own(declared.fget) if is_a(declared, property) else None
        return getter is None or not _reads(getter, self._name)

    def _changes(self, record: ast.AST) -> bool:
        """Returns whether the code around this use of a record sets the field, or calls a function that does."""
        user = self._passed.parent_of(record)
        match user, self._passed.parent_of(user):
            case ast.Attribute(attr=name, ctx=ast.Store()), ast.Assign() | ast.Tuple():
                return name == self._name
            case ast.Attribute(), ast.Call(func=method):
                return _sets_field(unbind(self._scope.resolve(method))[0], self._name, position=0)
            case ast.Call(args=arguments) as call, _ if isinstance(record, ast.expr) and record in arguments:
                target = self._scope.resolve(call.func)
                function, receiver = unbind(target)
                is_bound = receiver is not UNKNOWN and not names_its_receiver(call, target, self._scope)
                return _sets_field(function, self._name, arguments.index(record) + is_bound)
        return False

    def _replaces_in_copy(self, record: ast.AST) -> bool:
        user = self._passed.parent_of(record)
        match user, self._passed.parent_of(user):
            case ast.Attribute(attr="model_copy"), ast.Call() as copy:
                update = self._passed.of_update(copy)
                return update is None or self._name in update
            case ast.Call() as call, _:
                function = self._scope.resolve(call.func)
                if function is dataclasses.replace or function is msgspec.structs.replace:
                    return any(one.arg in (self._name, None) for one in call.keywords)
        return False


def hooks_that_set(cls: Any, name: str) -> list[Any]:
    """Returns the application's constructors and validators that give a record's field a value without reading it."""
    with_record = [getattr(cls, method, None) for method in ("__init__", "__post_init__")]
    with_data = [cls.__init__]
    if is_model(cls):
        validators = cls.__pydantic_decorators__.model_validators.values()
        with_record += [one.func for one in validators if one.info.mode == "after"]
        with_data += [one.func for one in validators if one.info.mode != "after"]

    hooks = [hook for hook in with_record if _sets_field(unbind(hook)[0], name, position=0)]
    return hooks + [hook for hook in with_data if _adds_key(unbind(hook)[0], name)]


def _sets_field(function: Any, name: str, position: int) -> bool:
    """Returns whether a function always sets the field of the record in that parameter, or of a copy of it."""
    tree = _syntax_of_own(function)
    if tree is None or _reads(tree, name):
        return False

    parameters = [*tree.args.posonlyargs, *tree.args.args]
    if position >= len(parameters):
        return False
    return _always_has(_body_of(tree), name, functools.partial(_is_update, parameters[position].arg, name))


def _adds_key(function: Any, name: str) -> bool:
    """Returns whether a function always adds the field to the data from which a record is created."""
    tree = _syntax_of_own(function)
    if tree is None or _reads(tree, name):
        return False
    return _always_has(_body_of(tree), name, functools.partial(_is_entry, name))


def _is_update(variable: str, name: str, node: ast.AST) -> bool:
    match node:
        case ast.Attribute(value=record, attr=key, ctx=ast.Store()):
            return key == name and is_variable(record, variable)
        case ast.Call(func=ast.Attribute(value=record, attr="model_copy")):
            return is_variable(record, variable) and any(_is_entry(name, one) for one in nodes_in(node))
        case ast.Call(func=ast.Attribute(attr="replace") | ast.Name(id="replace"), args=[record]):
            return is_variable(record, variable) and any(one.arg == name for one in node.keywords)
    return False


def _is_entry(name: str, node: ast.AST) -> bool:
    match node:
        case (
            ast.keyword(arg=key)
            | ast.Subscript(slice=ast.Constant(value=key), ctx=ast.Store())
            | ast.Call(func=ast.Attribute(attr="setdefault"), args=[ast.Constant(value=key), _])
        ):
            return key == name
        case ast.Dict(keys=keys):
            return any(isinstance(one, ast.Constant) and one.value == name for one in keys)
    return False


def _always_has(block: Sequence[ast.AST], name: str, is_wanted: Callable[[ast.AST], bool]) -> bool:
    """Returns whether each path through a block has such a node, apart from the branches that raise."""
    for statement in block:
        if not isinstance(statement, ast.If):
            is_found = any(map(is_wanted, nodes_in(statement)))
            if is_found or _may_jump(statement):
                return is_found
            continue

        branches = [one for one in (statement.body, statement.orelse) if not _raises(one)]
        lacking = [one for one in branches if not _always_has(one, name, is_wanted)]
        if _tests_input(statement.test, name):
            if len(lacking) < len(branches):
                return True
        elif not lacking:
            return True
        elif any(_may_jump(one) for branch in lacking for one in branch):
            return False
    return False


def _raises(block: list[ast.stmt]) -> bool:
    return bool(block) and isinstance(block[-1], ast.Raise)


def _tests_input(condition: ast.expr, name: str) -> bool:
    """Recognises a test for whether the field was passed, or for the class of the data."""
    nodes = nodes_in(condition)
    names_field = any(isinstance(one, ast.Constant) and one.value == name for one in nodes)
    return names_field or any(is_variable(one, "isinstance") for one in nodes)


def _may_jump(statement: ast.AST) -> bool:
    return any(isinstance(one, _JUMPS) for one in nodes_in(statement))


def _reads(tree: ast.AST, name: str) -> bool:
    for node in nodes_in(tree):
        match node:
            case ast.Attribute(attr=key) | ast.Subscript(slice=ast.Constant(value=key)):
                if key == name and isinstance(node.ctx, ast.Load):
                    return True
    return False


def _syntax_of_own(function: Any) -> ast.FunctionDef | ast.Lambda | None:
    return syntax_of(function) if is_a(function, types.FunctionType) and not is_of_model_library(function) else None


def _body_of(tree: ast.FunctionDef | ast.Lambda) -> Sequence[ast.AST]:
    return tree.body if isinstance(tree, ast.FunctionDef) else [tree.body]
