"""Recognises the statements that write to a log or to a metric, and not to the state."""

import ast
import logging
import random
import sys
import types
import warnings
from collections.abc import Container, Sized
from typing import Any, Final

from ..._util.module_origins import is_application, is_standard
from .names import UNKNOWN, Bound, Instance, Scope, is_a
from .syntax import nodes_in, variable_name

#: The methods of loggers, and a histogram's `observe`.
_LOGGING_METHODS: Final = ("debug", "info", "warning", "warn", "error", "exception", "critical", "log", "observe")


def is_method_of_state(function: Any) -> bool:
    return is_a(function, Bound) and is_a(function.receiver, Instance)


def is_logging(call: ast.expr, scope: Scope) -> bool:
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
    is_other_function = is_method_of_state(function) or is_a(owner, types.ModuleType)
    return call.func.attr in _LOGGING_METHODS and not is_other_function


def global_written_by(statement: ast.AST, scope: Scope, *, accepts_callable: bool) -> Any:
    """Returns the object outside the state that a statement such as `TIMES[name].append(…)` changes, or None."""
    node: ast.expr
    match statement:
        case ast.Expr(value=ast.Call(func=ast.Attribute(value=node))):
            pass
        case ast.AugAssign(target=ast.Attribute(value=node) | ast.Subscript(value=node)):
            pass
        case ast.Assign(targets=[ast.Attribute(value=node) | ast.Subscript(value=node)]):
            pass
        case _:
            return None

    while not _is_global_data(found := scope.resolve(node), scope, accepts_callable=accepts_callable):
        match node:
            case ast.Call(func=inner) | ast.Attribute(value=inner) | ast.Subscript(value=inner):
                node = inner
            case _:
                return None
    return found


def _is_global_data(value: Any, scope: Scope, *, accepts_callable: bool) -> bool:
    is_own_object = value is scope.receiver and not is_a(value, type)  # such as a decorator with `__call__`
    if value is UNKNOWN or (callable(value) and not (accepts_callable and is_own_object)):
        return False
    return not is_a(value, (Instance, Bound, types.ModuleType, random.Random))


def is_client_of_library(value: Any, own_packages: Container[str]) -> bool:
    """Recognises an object such as a gauge or a StatsD client. A library's collection may be the application's storage."""
    module = type(value).__module__
    file = getattr(sys.modules.get(module), "__file__", None)
    is_of_library = not is_standard(module.partition(".")[0], file) and not is_application(module, file, own_packages)
    return is_of_library and not is_a(value, Sized)


def durations_in(statement: ast.AST, nodes: list[ast.AST]) -> list[ast.AST]:
    """Returns the differences in a statement, and the variables that hold one. `nodes` lists the function's nodes."""
    names: set[str] = set()

    def is_duration(node: ast.AST) -> bool:
        return (isinstance(node, ast.BinOp) and isinstance(node.op, ast.Sub)) or variable_name(node) in names

    assignments = [node for node in nodes if isinstance(node, ast.Assign)]
    for assignment in sorted(assignments, key=lambda node: node.lineno):
        if any(map(is_duration, nodes_in(assignment.value))):
            names.update(filter(None, map(variable_name, assignment.targets)))
    return [node for node in nodes_in(statement) if is_duration(node)]
