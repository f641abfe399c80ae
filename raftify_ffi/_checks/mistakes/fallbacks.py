"""Recognises the branches that a call skips: fallbacks such as `now or time.time()`, and code for older versions."""

import ast
import itertools
import operator
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from ..._replicated.context import RESERVED_ATTRIBUTE
from .names import Scope, class_of
from .syntax import variable_name

_COMPARISONS: Final[dict[type, Callable[[int, int], bool]]] = {
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
}


class Arguments(NamedTuple):
    """Says for each argument of a call whether it has a value, which means that it is not visibly optional or empty."""

    positional: tuple[bool, ...] = ()
    keywords: tuple[tuple[str, bool], ...] = ()
    #: For a `__post_init__`, the fields that have a value, such as `self.id`.
    fields: frozenset[str] = frozenset()
    #: Whether the call certainly has no other arguments.
    is_complete: bool = False
    #: Whether the other parameters count as passed too, because the source does not show them.
    may_pass_all: bool = False
    #: The arguments that are a constant, or the `Instance` of a record. Each follows its keyword, or its position from the
    #: end, which a receiver does not shift.
    known: tuple[tuple[str | int, Any], ...] = ()

    def as_fields_of(self, cls: type[Any]) -> Arguments:
        values = [*zip(getattr(cls, "__match_args__", ()), self.positional), *self.keywords]
        return Arguments(fields=frozenset(f"self.{name}" for name, has_value in values if has_value))


class Values(NamedTuple):
    """What is known about the variables at one point of a function."""

    #: The parameters and fields whose fallbacks do not run. An item of `**options` has a name such as `options[now]`.
    passed: frozenset[str]
    #: The variables that may lack a value.
    optional: frozenset[str]
    #: The parameters that have their default of False.
    unset_flags: frozenset[str]
    #: The newest version of the class.
    version: int
    #: The constant or `Instance` that this call passes for a parameter, if that is used as a key or dumped.
    known: frozenset[tuple[str, Any]] = frozenset()

    def arguments_of(self, call: ast.Call, scope: Scope) -> Arguments:
        def has_value(value: ast.expr) -> bool:
            is_flag = isinstance(value, ast.Name) and class_of(scope.resolve(value)) is bool
            return not is_flag and not self._may_be_empty(value)

        positional = list(itertools.takewhile(lambda one: not isinstance(one, ast.Starred), call.args))
        keywords = [(one.arg, has_value(one.value)) for one in call.keywords if one.arg]
        is_complete = len(positional) == len(call.args) and len(keywords) == len(call.keywords)

        for prefix in (f"{variable_name(one.value)}[" for one in call.keywords if not one.arg):
            keywords += [(name[len(prefix) : -1], True) for name in sorted(self.passed) if name.startswith(prefix)]
        return Arguments(tuple(map(has_value, positional)), tuple(keywords), is_complete=is_complete)

    def has_passed(self, value: ast.expr) -> bool:
        """Returns whether this is a passed value, or a look-up of one, such as `options.get("now", default)`."""
        return bool(self.passed) and _value_name(value) in self.passed

    def _may_be_empty(self, value: ast.expr) -> bool:
        if self.has_passed(value):
            return False
        match value:
            case ast.Constant(value=constant):
                return not constant
            case ast.Name(id=name):
                return name in self.optional
            case ast.Call(func=ast.Attribute(attr="get" | "pop"), args=[_, default]):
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
        """Returns the result of a test, or None if it is unknown."""
        match test:
            case ast.BoolOp():
                return self._result_of_combination(test)
            case ast.UnaryOp(op=ast.Not(), operand=operand):
                inner = self.result_of(operand)
                return None if inner is None else not inner
            case ast.Name(id=name) if name in self.unset_flags:
                return False
            case ast.Compare(
                left=ast.Attribute(value=ast.Attribute(attr=context), attr="version"),
                ops=[comparison],
                comparators=[ast.Constant(value=int(number))],
            ) if context == RESERVED_ATTRIBUTE and type(comparison) in _COMPARISONS:
                return _COMPARISONS[type(comparison)](self.version, number)

        if not self.passed:
            return None
        name, result = _tested_name(test)
        return result if name in self.passed else None

    def _result_of_combination(self, test: ast.BoolOp) -> bool | None:
        present = self.passed.intersection(_tested_name(one)[0] for one in test.values)

        def result_of(operand: ast.expr) -> bool | None:
            match operand:
                # In `now is None or now <= 0`, zero is another way to pass no value.
                case ast.Compare(left=left, ops=[comparison], comparators=[ast.Constant(value=0)]):
                    if _value_name(left) in present and type(comparison) in _COMPARISONS:
                        return _COMPARISONS[type(comparison)](1, 0)
            return self.result_of(operand)

        results = set(map(result_of, test.values))
        decisive = isinstance(test.op, ast.Or)
        if decisive in results:
            return decisive
        return None if None in results else not decisive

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
        if isinstance(test, ast.BoolOp) and result is isinstance(test.op, ast.And):  # every operand has that result
            values = self
            for operand in test.values:
                values = values.assuming(operand, result)
            return values

        name, result_with_value = _tested_name(test)
        if result is result_with_value and name in self.optional:
            return self._replace(optional=self.optional - {name})
        return self

    def after_assigning(self, name: str, value: ast.expr) -> Values:
        if self._may_be_empty(value):
            return self._replace(passed=self.passed - {name}, optional=self.optional | {name})
        passed = self.passed | {name} if self.has_passed(value) else self.passed
        return self._replace(passed=passed, optional=self.optional - {name})

    def inside(self, parameters: ast.arguments) -> Values:
        """Returns the values in a nested function, whose calls are not known."""
        names = {one.arg for one in _named(parameters)}
        optional = (self.optional - names) | _optional_parameters(parameters)
        return Values(self.passed - names, optional, self.unset_flags - names, self.version)

    def merged_with(self, other: Values) -> Values:
        return self._replace(passed=self.passed & other.passed, optional=self.optional | other.optional)


class Parameters:
    """The parameters of one function."""

    def __init__(self, tree: ast.FunctionDef | ast.Lambda, nodes: list[ast.AST]) -> None:
        """`nodes` lists every node in the function."""
        self._positional = [one.arg for one in (*tree.args.posonlyargs, *tree.args.args)]
        self._named = {one.arg for one in _named(tree.args)}
        self._kwargs = tree.args.kwarg
        self._optional = _optional_parameters(tree.args)

        flags = _flags(tree.args)
        self._false_flags = frozenset(name for name, default in flags.items() if not default)
        if self._false_flags:
            stored = (node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
            self._false_flags = self._false_flags.difference(stored)

        # A test of any other parameter, such as `if not items`, is ordinary logic.
        comparisons = [node for node in nodes if isinstance(node, ast.Compare)]
        compared = {_tested_name(node)[0] for node in comparisons if _is_comparison_with_none(node)}
        self._with_fallback = self._optional.difference(flags) | compared
        self._keys_and_dumped = self._named.intersection(map(_key_or_dumped_name, nodes))

    def values_for(self, arguments: Arguments, version: int, *, is_bound: bool) -> Values:
        given = [*zip(self._positional[is_bound:], arguments.positional), *arguments.keywords]
        passed = {name for name, has_value in given if has_value}
        empty = {name for name, has_value in given if not has_value}
        if arguments.may_pass_all:
            passed |= self._named - empty

        items = {f"{self._kwargs.arg}[{name}]" for name in passed - self._named} if self._kwargs else set()
        unset_flags = self._false_flags - passed - empty if arguments.is_complete else frozenset()
        optional = (self._optional - passed) | empty
        known = self._known_values(arguments, is_bound=is_bound)
        return Values(arguments.fields | (passed & self._with_fallback) | items, optional, unset_flags, version, known)

    def _known_values(self, arguments: Arguments, *, is_bound: bool) -> frozenset[tuple[str, Any]]:
        """Leaves out the values that cannot matter, because the function is read again for each value."""
        names: dict[str | int, str] = dict(enumerate(self._positional[is_bound:], start=-len(arguments.positional)))
        known = [(names.get(place, str(place)), value) for place, value in arguments.known]
        return frozenset((name, value) for name, value in known if name in self._keys_and_dumped)


def _key_or_dumped_name(node: ast.AST) -> str:
    match node:
        case (
            ast.Subscript(slice=ast.Name(id=name))
            | ast.Call(func=ast.Attribute(attr="get" | "model_validate"), args=[ast.Name(id=name), *_])
            | ast.Attribute(value=ast.Name(id=name), attr="model_dump" | "dict")
        ):
            return name
    return ""


def _named(parameters: ast.arguments) -> list[ast.arg]:
    return [*parameters.posonlyargs, *parameters.args, *parameters.kwonlyargs]


def _defaults(parameters: ast.arguments) -> dict[str, ast.expr]:
    positional = zip(reversed([*parameters.posonlyargs, *parameters.args]), reversed(parameters.defaults))
    keywords = zip(parameters.kwonlyargs, parameters.kw_defaults)
    return {one.arg: default for one, default in (*positional, *keywords) if default}


def _flags(parameters: ast.arguments) -> dict[str, bool]:
    """Returns the parameters whose default is a bool, with that default."""
    constants = {name: one.value for name, one in _defaults(parameters).items() if isinstance(one, ast.Constant)}
    return {name: value for name, value in constants.items() if isinstance(value, bool)}


def _optional_parameters(parameters: ast.arguments) -> frozenset[str]:
    names = set(_defaults(parameters))
    for one in _named(parameters):
        if one.annotation is None or one.arg in names:
            continue
        annotation = variable_name(one.annotation) or ast.unparse(one.annotation)
        if "None" in annotation or "Optional" in annotation:
            names.add(one.arg)
    return frozenset(names)


def _is_comparison_with_none(node: ast.AST) -> bool:
    match node:
        case ast.Compare(comparators=[ast.Constant(value=None)]):
            return True
    return False


def _tested_name(test: ast.AST) -> tuple[str, bool]:
    """Returns the value whose presence is tested, or "", and the test's result if it is present."""
    match test:
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            name, result = _tested_name(operand)
            return name, not result
        case ast.Compare(
            left=left,
            ops=[ast.Is() | ast.IsNot() | ast.Eq() | ast.NotEq() as comparison],
            comparators=[ast.Constant(value=None | "")],
        ):
            return _value_name(left), isinstance(comparison, (ast.IsNot, ast.NotEq))
        case ast.Compare(
            left=ast.Constant(value=str(key)),
            ops=[ast.In() | ast.NotIn() as comparison],
            comparators=[ast.Name(id=name)],
        ):
            return f"{name}[{key}]", isinstance(comparison, ast.In)
    return _value_name(test), True


def _value_name(value: ast.AST) -> str:
    """Returns the name of a variable, a field or an item of `**options`, or ""."""
    match value:
        case ast.Subscript(value=ast.Name(id=name), slice=ast.Constant(value=str(key))):
            return f"{name}[{key}]"
        case ast.Call(
            func=ast.Attribute(value=ast.Name(id=name), attr="get" | "pop" | "setdefault"),
            args=[ast.Constant(value=str(key)), *_],
        ):
            return f"{name}[{key}]"
    return variable_name(value)
