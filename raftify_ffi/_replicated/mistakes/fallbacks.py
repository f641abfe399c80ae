"""Recognises fallbacks, such as `now = now or time.time()`, which a call that passes the value skips."""

from __future__ import annotations

import ast
import itertools
from typing import Any, NamedTuple

from .names import Scope, class_of


class Arguments(NamedTuple):
    """Says for each argument of a call whether it has a value, which means that it is not visibly optional or empty."""

    positional: tuple[bool, ...] = ()
    keywords: tuple[tuple[str, bool], ...] = ()
    #: For a `__post_init__`, the fields that have a value, such as `self.id`.
    fields: frozenset[str] = frozenset()

    def as_fields_of(self, cls: type[Any]) -> Arguments:
        values = [*zip(getattr(cls, "__match_args__", ()), self.positional), *self.keywords]
        return Arguments(fields=frozenset(f"self.{name}" for name, has_value in values if has_value))


class Values(NamedTuple):
    """What is known about the variables at one point of a function."""

    #: The parameters and fields whose fallbacks do not run.
    passed: frozenset[str]
    #: The variables that may lack a value.
    optional: frozenset[str]

    def arguments_of(self, call: ast.Call, scope: Scope) -> Arguments:
        def has_value(value: ast.expr) -> bool:
            is_flag = isinstance(value, ast.Name) and class_of(scope.resolve(value)) is bool
            return not is_flag and not self._may_be_empty(value)

        positional = itertools.takewhile(lambda one: not isinstance(one, ast.Starred), call.args)
        keywords = tuple((one.arg, has_value(one.value)) for one in call.keywords if one.arg)
        return Arguments(tuple(map(has_value, positional)), keywords)

    def _may_be_empty(self, value: ast.expr) -> bool:
        match value:
            case ast.Constant(value=constant):
                return not constant
            case ast.Name(id=name):
                return name in self.optional
            case ast.Call(func=ast.Attribute(attr="get"), args=[_, default]):
                return self._may_be_empty(default)
            case ast.Call(func=ast.Attribute(attr="get")) | ast.Compare() | ast.UnaryOp(op=ast.Not()):
                return True
            case ast.BoolOp(op=ast.Or(), values=options):
                return all(map(self._may_be_empty, options))
            case ast.BoolOp(values=options):
                return any(map(self._may_be_empty, options))
            case ast.IfExp(test=test, body=body, orelse=orelse):
                branches = ((True, body), (False, orelse))
                return any(self.assuming(test, result)._may_be_empty(one) for result, one in branches)
        return False

    def result_of(self, test: ast.expr) -> bool | None:
        """Returns the result of a test of whether a passed value exists, or None for other tests."""
        name, result = _tested_name(test)
        return result if name in self.passed else None

    def chosen(self, value: ast.expr) -> ast.expr:
        """Returns the part of an expression such as `rng or random` that matters: the fallback, if that can run."""
        match value:
            case ast.BoolOp(op=ast.Or(), values=[test, fallback]):
                options = {True: test, False: fallback}
            case ast.IfExp(test=test, body=body, orelse=orelse):
                options = {True: body, False: orelse}
            case _:
                return value

        name, result = _tested_name(test)
        if name in self.passed:
            return options[result]
        return options[not result] if name in self.optional else value

    def assuming(self, test: ast.expr, result: bool) -> Values:
        name, result_with_value = _tested_name(test)
        return Values(self.passed, self.optional - {name}) if result is result_with_value else self

    def after_assigning(self, name: str, value: ast.expr) -> Values:
        if self._may_be_empty(value):
            return Values(self.passed - {name}, self.optional | {name})
        return Values(self.passed, self.optional - {name})

    def inside(self, parameters: ast.arguments) -> Values:
        """Returns the values in a nested function, whose calls are not known."""
        names = {one.arg for one in _named(parameters)}
        return Values(self.passed - names, (self.optional - names) | _optional_parameters(parameters))

    def merged_with(self, other: Values) -> Values:
        return Values(self.passed & other.passed, self.optional | other.optional)


class Parameters:
    """The parameters of one function."""

    def __init__(self, tree: ast.FunctionDef | ast.Lambda) -> None:
        self._positional = [one.arg for one in (*tree.args.posonlyargs, *tree.args.args)]
        self._optional = _optional_parameters(tree.args)
        # A test of any other parameter, such as `if not items`, is ordinary logic.
        compared = {_tested_name(node)[0] for node in ast.walk(tree) if _is_comparison_with_none(node)}
        self._with_fallback = (self._optional - _flags(tree.args)) | compared

    def values_for(self, arguments: Arguments, *, is_bound: bool) -> Values:
        given = [*zip(self._positional[is_bound:], arguments.positional), *arguments.keywords]
        passed = {name for name, has_value in given if has_value}
        empty = {name for name, has_value in given if not has_value}
        return Values(arguments.fields | (passed & self._with_fallback), (self._optional - passed) | empty)


def _named(parameters: ast.arguments) -> list[ast.arg]:
    return [*parameters.posonlyargs, *parameters.args, *parameters.kwonlyargs]


def _defaults(parameters: ast.arguments) -> dict[str, ast.expr]:
    positional = zip(reversed([*parameters.posonlyargs, *parameters.args]), reversed(parameters.defaults))
    keywords = zip(parameters.kwonlyargs, parameters.kw_defaults)
    return {one.arg: default for one, default in (*positional, *keywords) if default}


def _flags(parameters: ast.arguments) -> set[str]:
    defaults = _defaults(parameters).items()
    return {name for name, one in defaults if isinstance(one, ast.Constant) and isinstance(one.value, bool)}


def _optional_parameters(parameters: ast.arguments) -> frozenset[str]:
    names = set(_defaults(parameters))
    for one in _named(parameters):
        annotation = ast.unparse(one.annotation) if one.annotation else ""
        if "None" in annotation or "Optional" in annotation:
            names.add(one.arg)
    return frozenset(names)


def _is_comparison_with_none(node: ast.AST) -> bool:
    match node:
        case ast.Compare(comparators=[ast.Constant(value=None)]):
            return True
    return False


def _tested_name(test: ast.AST) -> tuple[str, bool]:
    """Returns the variable or field whose presence is tested, or "", and the test's result if it has a value."""
    match test:
        case ast.Name(id=name):
            return name, True
        case ast.Attribute(value=ast.Name(id="self"), attr=name):
            return f"self.{name}", True
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            name, result = _tested_name(operand)
            return name, not result
        case ast.Compare(
            left=ast.Name() | ast.Attribute() as left,
            ops=[ast.Is() | ast.IsNot() | ast.Eq() | ast.NotEq() as comparison],
            comparators=[ast.Constant(value=None | "")],
        ):
            return _tested_name(left)[0], isinstance(comparison, (ast.IsNot, ast.NotEq))
    return "", True
