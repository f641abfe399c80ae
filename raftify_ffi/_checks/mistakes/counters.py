"""Recognises counters that live outside the state, in a module or on a class. A restart resets them."""

import ast
import itertools
from typing import Any, Final

from .names import Scope, is_a
from .sources import Source

_ADVICE: Final = "Count in a declared field instead, such as `next_id: int`, and start it above the values in use"


def drawn_counter(function: Any, call: ast.Call, scope: Scope) -> Source | None:
    """Recognises `next(ids)` for an `itertools.count` that exists outside the call."""
    if function is next and call.args and is_a(scope.resolve(call.args[0]), itertools.count):
        return _source(ast.unparse(call.args[0]))
    return None


def increased_counters(nodes: list[ast.AST], scope: Scope) -> dict[str, Source]:
    """Returns the global variables and class attributes that a function's nodes increase, and change in no other way."""
    increased = [node.target for node in nodes if isinstance(node, ast.AugAssign) and isinstance(node.op, ast.Add)]
    if not increased:
        return {}

    global_names = {name for node in nodes if isinstance(node, ast.Global) for name in node.names}
    names = {ast.unparse(target) for target in increased if _is_outside_state(target, global_names, scope)}
    if not names:
        return {}

    for node in nodes:
        if isinstance(node, (ast.Name, ast.Attribute)) and isinstance(node.ctx, ast.Store) and node not in increased:
            names.discard(ast.unparse(node))
    return {name: _source(name) for name in names}


def _is_outside_state(target: ast.expr, global_names: set[str], scope: Scope) -> bool:
    if isinstance(target, ast.Name):
        return target.id in global_names
    return isinstance(target, ast.Attribute) and is_a(scope.resolve(target.value), type)


def _source(name: str) -> Source:
    problem = f"uses the counter {name}, which is not part of the state, so a restart resets it"
    return Source(name, problem, _ADVICE, suits_datastore=False)
