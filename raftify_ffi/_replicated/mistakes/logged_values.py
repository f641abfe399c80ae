"""Finds the expressions of a function whose values only reach a log. They may read the clock."""

from __future__ import annotations

import ast
import logging
import sys
import types
import warnings
from collections.abc import Iterable, Iterator
from typing import Any, Final

from .names import Bound, Instance, Scope, is_a

#: The methods of loggers, and a histogram's `observe`.
_LOGGING_METHODS: Final = ("debug", "info", "warning", "warn", "error", "exception", "critical", "log", "observe")


def logged_nodes(tree: ast.FunctionDef | ast.Lambda, scope: Scope, *, is_result_logged: bool) -> set[ast.AST]:
    nodes = list(ast.walk(tree))
    logged: set[ast.AST] = set()
    for node in nodes:
        if (isinstance(node, ast.Expr) and _is_logging(node.value, scope)) or (
            isinstance(node, ast.Return) and is_result_logged
        ):
            logged.update(ast.walk(node))
    if isinstance(tree, ast.Lambda) and is_result_logged:
        logged.update(nodes)
    if not logged:
        return logged

    # Each round adds what feeds only the nodes that were found so far.
    while True:
        used = _variables_in_use(nodes, logged)
        found = [node for node in nodes if node not in logged and _serves_only_logging(node, logged, used)]
        if not found:
            return logged
        for node in found:
            logged.update(_without_stored_arguments(node, scope))


def _without_stored_arguments(node: ast.AST, scope: Scope) -> Iterator[ast.AST]:
    """Like `ast.walk`, without the arguments of the calls that may change the state."""
    yield node
    children: Iterable[ast.AST] = ast.iter_child_nodes(node)
    if isinstance(node, ast.Call) and _may_store_arguments(node.func, scope):
        children = [node.func]
    for child in children:
        yield from _without_stored_arguments(child, scope)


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
