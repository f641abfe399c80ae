"""Recognises fallbacks in `__post_init__`, such as `self.id = self.id or uuid4()`, which a call that passes the field skips."""

from __future__ import annotations

import ast
from typing import Any


def passed_fields(cls: type[Any], call: ast.Call, caller: ast.arguments) -> frozenset[str]:
    """Returns the fields to which the call passes a value that is not visibly optional or empty."""
    values = dict(zip(getattr(cls, "__match_args__", ()), call.args))
    values.update((one.arg, one.value) for one in call.keywords if one.arg)

    optional = _optional_parameters(caller)
    return frozenset(name for name, value in values.items() if not _may_be_empty(value, optional))


def _optional_parameters(arguments: ast.arguments) -> set[str]:
    positional = [*arguments.posonlyargs, *arguments.args]
    names = {one.arg for one, _ in zip(reversed(positional), arguments.defaults)}
    names.update(one.arg for one, default in zip(arguments.kwonlyargs, arguments.kw_defaults) if default)

    for one in (*positional, *arguments.kwonlyargs):
        annotation = ast.unparse(one.annotation) if one.annotation else ""
        if "None" in annotation or "Optional" in annotation:
            names.add(one.arg)
    return names


def _may_be_empty(value: ast.expr, optional: set[str]) -> bool:
    match value:
        case ast.Constant(value=constant):
            return not constant
        case ast.Name(id=name):
            return name in optional
        case ast.Call(func=ast.Attribute(attr="get")):
            return True
    return False


def field_test(test: ast.expr, passed: frozenset[str]) -> bool | None:
    """Returns the result of a test of whether a passed field has a value, or None for other tests."""
    match test:
        case ast.Attribute(value=ast.Name(id="self"), attr=name) if name in passed:
            return True
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            result = field_test(operand, passed)
            return None if result is None else not result
        case ast.Compare(
            left=ast.Attribute() as left, ops=[comparison], comparators=[ast.Constant(value=None | "")]
        ) if field_test(left, passed):
            return isinstance(comparison, (ast.IsNot, ast.NotEq))
    return None
