"""Finds the expressions of a function whose values only reach a log. They may read the clock."""

from __future__ import annotations

import ast
import logging
import sys
import types
import warnings
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from .names import UNKNOWN, Attributes, Bound, Instance, Scope, identity_of, is_a, names_its_receiver, unbind

#: The methods of loggers, and a histogram's `observe`.
_LOGGING_METHODS: Final = ("debug", "info", "warning", "warn", "error", "exception", "critical", "log", "observe")
#: How many levels of the application's own functions a value is followed through on its way to a log.
_MAX_HELPER_DEPTH: Final = 4


class _Reading(NamedTuple):
    tree: ast.FunctionDef | ast.Lambda
    logged: set[ast.AST]
    #: The variables that something else than logging may read.
    used: set[str]


class LoggedValues:
    """`tree_of` returns the source of a function of the application, and None for anything else."""

    def __init__(self, attributes: Attributes, tree_of: Callable[[Any], ast.FunctionDef | ast.Lambda | None]) -> None:
        self._attributes = attributes
        self._tree_of = tree_of
        self._readings: dict[object, _Reading] = {}

    def nodes_of(self, target: Any, *, is_result_logged: bool) -> set[ast.AST]:
        reading = self._read(target, is_result_logged, depth=0)
        return set() if reading is None else reading.logged

    def _read(self, target: Any, is_result_logged: bool, depth: int) -> _Reading | None:
        function, receiver = unbind(target)
        if depth > _MAX_HELPER_DEPTH or (tree := self._tree_of(function)) is None:
            return None

        key = function, identity_of(receiver), is_result_logged, depth
        if key not in self._readings:
            scope = Scope(function, receiver, self._attributes)
            scope.declare_parameters(tree.args, receiver)
            self._readings[key] = self._read_tree(tree, scope, is_result_logged, depth)
        # A function that logs nothing may be a stub, which a subclass overrides.
        return self._readings[key] if self._readings[key].logged else None

    def _read_tree(
        self, tree: ast.FunctionDef | ast.Lambda, scope: Scope, is_result_logged: bool, depth: int
    ) -> _Reading:
        nodes = list(ast.walk(tree))
        logged: set[ast.AST] = set()
        for node in nodes:
            if _is_logging_statement(node, scope) or (is_result_logged and _is_result(node, tree)):
                logged.update(ast.walk(node))
            elif isinstance(node, ast.Expr) and self._calls_logging_helper(node.value, scope, depth):
                logged.update(self._without_stored_arguments(node, scope, depth))
            elif isinstance(node, ast.Call):
                for argument in self._logged_arguments(node, scope, False, depth):
                    logged.update(self._without_stored_arguments(argument, scope, depth))

        # Each round adds what feeds only the nodes that were found so far.
        while True:
            used = _variables_in_use(nodes, logged)
            found = [node for node in nodes if node not in logged and _serves_only_logging(node, logged, used)]
            if not logged or not found:
                return _Reading(tree, logged, used)
            for node in found:
                logged.update(self._without_stored_arguments(node, scope, depth))

    def _calls_logging_helper(self, call: ast.expr, scope: Scope, depth: int) -> bool:
        """Returns whether the callee does nothing but log."""
        helper = self._read(scope.resolve(call.func), False, depth + 1) if isinstance(call, ast.Call) else None
        if helper is None or isinstance(helper.tree, ast.Lambda):
            return False
        return all(statement in helper.logged or _does_nothing(statement) for statement in helper.tree.body)

    def _logged_arguments(self, call: ast.Call, scope: Scope, is_result_logged: bool, depth: int) -> list[ast.expr]:
        """Returns the arguments that the callee only logs, if it is a function of the application."""
        if not call.args and not call.keywords:
            return []
        target = scope.resolve(call.func)
        if (helper := self._read(target, is_result_logged, depth + 1)) is None:
            return []

        is_bound = unbind(target)[1] is not UNKNOWN and not names_its_receiver(call, target, scope)
        pairs = _parameters_by_argument(call, helper.tree.args, is_bound=is_bound)
        return [argument for argument, names in pairs if names and helper.used.isdisjoint(names)]

    def _without_stored_arguments(self, node: ast.AST, scope: Scope, depth: int) -> Iterator[ast.AST]:
        """Like `ast.walk`, without the arguments of the calls that may change the state."""
        yield node
        children = list(ast.iter_child_nodes(node))
        if isinstance(node, ast.Call) and _may_store_arguments(node.func, scope):
            children = [node.func, *self._logged_arguments(node, scope, True, depth)]
        for child in children:
            yield from self._without_stored_arguments(child, scope, depth)


def _parameters_by_argument(
    call: ast.Call, parameters: ast.arguments, *, is_bound: bool
) -> Iterator[tuple[ast.expr, list[str]]]:
    """Yields each argument with the parameters that may receive it."""
    positional = [one.arg for one in (*parameters.posonlyargs, *parameters.args)][is_bound:]
    named = [*positional, *(one.arg for one in parameters.kwonlyargs)]
    other_positional = [parameters.vararg.arg] if parameters.vararg else []
    other_named = [parameters.kwarg.arg] if parameters.kwarg else []

    is_position_known = True
    for argument in call.args:
        is_position_known &= not isinstance(argument, ast.Starred)
        if is_position_known and positional:
            yield argument, [positional.pop(0)]
        else:
            yield argument, positional + other_positional

    for keyword in call.keywords:
        if keyword.arg is None:
            yield keyword.value, named + other_named
        else:
            yield keyword.value, [keyword.arg] if keyword.arg in named else other_named


def _is_result(node: ast.AST, tree: ast.FunctionDef | ast.Lambda) -> bool:
    if isinstance(tree, ast.Lambda):
        return node is tree.body
    match node:
        case ast.Assign(targets=[ast.Attribute(value=ast.Name(id="self"))]):
            return tree.name == "__init__"  # such as that of a stopwatch
    return isinstance(node, ast.Return)


def _does_nothing(statement: ast.stmt) -> bool:
    """Recognises a docstring, and a guard such as `if not VERBOSE: return`."""
    match statement:
        case ast.Expr(value=ast.Constant()) | ast.If(body=[ast.Return(value=None)], orelse=[]):
            return True
    return False


def _is_logging_statement(node: ast.AST, scope: Scope) -> bool:
    return isinstance(node, ast.Expr) and _is_logging(node.value, scope)


def _may_store_arguments(function: ast.expr, scope: Scope) -> bool:
    if not isinstance(function, ast.Attribute):
        return False
    return function.attr == "setdefault" or _is_method_of_state(scope.resolve(function))


def _is_method_of_state(function: Any) -> bool:
    return is_a(function, Bound) and is_a(function.receiver, Instance)


def _is_logging(call: ast.expr, scope: Scope) -> bool:
    if not isinstance(call, ast.Call):
        return False
    function = scope.resolve(call.func)
    if function is print or function is warnings.warn:
        return True
    if not isinstance(call.func, ast.Attribute):
        return False

    owner = scope.resolve(call.func.value)
    if owner is logging or owner is sys.stdout or owner is sys.stderr:
        return True
    if is_a(owner, (logging.Logger, logging.LoggerAdapter)):
        return True
    # A method of the state, such as `self.log(…)`, may store its arguments.
    is_other_function = _is_method_of_state(function) or is_a(owner, types.ModuleType)
    return call.func.attr in _LOGGING_METHODS and not is_other_function


def _variables_in_use(nodes: list[ast.AST], logged: set[ast.AST]) -> set[str]:
    """Returns the variables that something else than logging may read."""
    used = set()
    for node in nodes:
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) and node not in logged:
            used.add(node.id)
        elif isinstance(node, (ast.Global, ast.Nonlocal)):
            used.update(node.names)
    return used


def _serves_only_logging(node: ast.AST, logged: set[ast.AST], used: set[str]) -> bool:
    if isinstance(node, ast.If):
        return logged.issuperset(node.body + node.orelse)
    if isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign)):
        targets = node.targets if isinstance(node, ast.Assign) else [node.target]
        return all(isinstance(target, ast.Name) and target.id not in used for target in targets)
    return False
