"""Finds the expressions of a function whose values only reach a log or a metric. They may read the clock."""

import ast
import functools
from collections import Counter
from collections.abc import Callable, Container, Iterator
from typing import Any, Final, NamedTuple

from .names import (
    UNKNOWN,
    Attributes,
    Bound,
    Scope,
    identity_of,
    is_a,
    names_its_receiver,
    unbind,
    wrapped_by,
)
from .outputs import durations_in, global_written_by, is_client_of_library, is_logging, is_method_of_state
from .syntax import children_of, name_bound_by, nodes_in, variable_name

#: How many levels of the application's own functions a value is followed through on its way to a log.
_MAX_HELPER_DEPTH: Final = 4
#: What these methods assign to `self` is their result, as in a stopwatch.
_TIMER_METHODS: Final = ("__init__", "__enter__", "__exit__")
_FILLING_METHODS: Final = ("append", "extend", "update")


class _Reading(NamedTuple):
    tree: ast.FunctionDef | ast.Lambda
    logged: set[ast.AST]
    #: The variables, and attributes of `self`, that something else than logging may read.
    used: set[str]


class LoggedValues:
    """`tree_of` returns the source of a function of the application, and None for anything else.

    With `accepts_callable`, a duration that a callable object keeps in its own attributes counts as a metric.
    """

    def __init__(
        self,
        attributes: Attributes,
        own_packages: Container[str],
        tree_of: Callable[[Any], ast.FunctionDef | ast.Lambda | None],
        nodes_in_function: Callable[[ast.AST], list[ast.AST]],
        *,
        accepts_callable: bool,
    ) -> None:
        self._accepts_callable = accepts_callable
        self._attributes = attributes
        self._own_packages = own_packages
        self._tree_of = tree_of
        self._nodes_in_function = nodes_in_function
        self._readings: dict[object, _Reading] = {}

    def is_logged(self, node: ast.AST, target: Any, *, is_result_logged: bool) -> bool:
        """`node` is in the function `target`. The helpers that it calls are read only if the answer depends on them."""
        readings = (self._read(target, is_result_logged, depth) for depth in (_MAX_HELPER_DEPTH, 0))
        return any(reading is not None and node in reading.logged for reading in readings)

    def _read(self, target: Any, is_result_logged: bool, depth: int) -> _Reading | None:
        function, receiver = unbind(target)
        if depth > _MAX_HELPER_DEPTH or (tree := self._tree_of(function)) is None:
            return None

        key = function, identity_of(receiver), is_result_logged, depth
        if key not in self._readings:
            scope = Scope(function, receiver, self._attributes)
            scope.declare_parameters(tree.args, receiver)
            self._readings[key] = self._read_tree(tree, scope, wrapped_by(function), is_result_logged, depth)
        return self._readings[key]

    def _read_helper(self, target: Any, is_result_logged: bool, depth: int) -> _Reading | None:
        """Reads the function behind any decorators, unless they use its arguments themselves."""
        function, receiver = unbind(target)
        reading = self._read(target, is_result_logged, depth + 1)
        if (wrapped := wrapped_by(function)) is None or is_a(function, functools.partial):
            # A function that logs nothing may be a stub, which a subclass overrides.
            return reading if reading is not None and reading.logged else None

        if reading is not None and not reading.used.isdisjoint(_parameters_of(reading.tree) - {"self"}):
            return None
        return self._read_helper(Bound(wrapped, receiver), is_result_logged, depth)

    def _read_tree(
        self, tree: ast.FunctionDef | ast.Lambda, scope: Scope, wrapped: Any, is_result_logged: bool, depth: int
    ) -> _Reading:
        nodes = self._nodes_in_function(tree)
        logged: set[ast.AST] = set()
        timers = []
        for node in nodes:
            if is_result_logged and _is_result(node, tree):
                logged.update(nodes_in(node))
            elif isinstance(node, (ast.Expr, ast.Assign, ast.AugAssign)):
                logged.update(self._logged_in_statement(node, nodes, scope, depth))
            elif isinstance(node, ast.withitem) and self._is_timer(scope.resolve(node.context_expr), depth):
                timers.append(node)
            elif isinstance(node, ast.Call) and wrapped is not None and scope.resolve(node.func) is wrapped:
                # The wrapped function decides what becomes of the arguments that are passed on.
                values = (getattr(one, "value", one) for one in (*node.args, *node.keywords))
                logged.update(one for one in values if isinstance(one, ast.Name) and one.id in _parameters_of(tree))
            elif isinstance(node, ast.Call):
                for argument in self._logged_arguments(node, scope, False, depth):
                    logged.update(self._without_stored_arguments(argument, scope, depth))

        # Each round adds what feeds only the nodes that were found so far.
        statements = [node for node in nodes if isinstance(node, (ast.If, ast.Assign, ast.AnnAssign, ast.AugAssign))]
        fillings = _fillings(tree, nodes, is_wrapper=wrapped is not None) if logged else {}
        while True:
            used = _variables_in_use(nodes, logged.union(fillings.values()))
            unused_timers = [one for one in timers if not one.optional_vars or _is_unused(one.optional_vars, used)]
            logged.update(one.context_expr for one in unused_timers)

            found = [node for node in statements if node not in logged and _serves_only_logging(node, logged, used)]
            found += [node for node, container in fillings.items() if node not in logged and container.id not in used]
            if not logged or not found:
                return _Reading(tree, logged, used)
            for node in found:
                logged.update(self._without_stored_arguments(node, scope, depth))

    def _logged_in_statement(
        self, statement: ast.Expr | ast.Assign | ast.AugAssign, nodes: list[ast.AST], scope: Scope, depth: int
    ) -> list[ast.AST]:
        """`nodes` lists every node in the function."""
        if isinstance(statement, ast.Expr):
            if is_logging(statement.value, scope):
                return nodes_in(statement)
            if self._calls_logging_helper(statement.value, scope, depth):
                return list(self._without_stored_arguments(statement, scope, depth))

        target = global_written_by(statement, scope, accepts_callable=self._accepts_callable)
        if target is None:
            return []
        if is_client_of_library(target, self._own_packages):
            return list(self._without_stored_arguments(statement, scope, depth))

        # Commands may read the application's own object again, so only a duration counts as a metric.
        durations = durations_in(statement, nodes)
        logged = [node for duration in durations for node in nodes_in(duration)]
        return [statement, *logged] if durations else []

    def _is_timer(self, manager: Any, depth: int) -> bool:
        """Returns whether a context manager only logs the attributes that it computes."""
        if manager is UNKNOWN or depth >= _MAX_HELPER_DEPTH:
            return False

        computed, used = set(), set()
        for name in _TIMER_METHODS:
            if (reading := self._read(self._attributes.get(manager, name), True, depth + 1)) is None:
                continue
            used |= reading.used
            for node in self._nodes_in_function(reading.tree):
                if (attribute := _assigned_attribute(node)) and not _copies_parameter(node, reading.tree):
                    computed.add(attribute)
        return computed.isdisjoint(used)

    def _calls_logging_helper(self, call: ast.expr, scope: Scope, depth: int) -> bool:
        """Returns whether the callee does nothing but log."""
        helper = self._read_helper(scope.resolve(call.func), False, depth) if isinstance(call, ast.Call) else None
        if helper is None or isinstance(helper.tree, ast.Lambda):
            return False
        return all(statement in helper.logged or _does_nothing(statement) for statement in helper.tree.body)

    def _logged_arguments(self, call: ast.Call, scope: Scope, is_result_logged: bool, depth: int) -> list[ast.expr]:
        """Returns the arguments that the callee only logs, if it is a function of the application."""
        if depth >= _MAX_HELPER_DEPTH or not (call.args or call.keywords):
            return []
        target = scope.resolve(call.func)
        if (helper := self._read_helper(target, is_result_logged, depth)) is None:
            return []

        is_bound = unbind(target)[1] is not UNKNOWN and not names_its_receiver(call, target, scope)
        pairs = _parameters_by_argument(call, helper.tree.args, is_bound=is_bound)
        return [argument for argument, names in pairs if names and helper.used.isdisjoint(names)]

    def _without_stored_arguments(self, node: ast.AST, scope: Scope, depth: int) -> Iterator[ast.AST]:
        """Like `ast.walk`, without the arguments of the calls that may change the state."""
        yield node
        children = children_of(node)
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
    return isinstance(node, ast.Return) or (tree.name in _TIMER_METHODS and bool(_assigned_attribute(node)))


def _assigned_attribute(node: ast.AST) -> str:
    """Returns a name such as `self.start` if the node assigns it, or else ""."""
    match node:
        case ast.Assign(targets=[ast.Attribute() as target]) | ast.AnnAssign(target=ast.Attribute() as target):
            return variable_name(target)
    return ""


def _copies_parameter(assignment: Any, tree: ast.FunctionDef | ast.Lambda) -> bool:
    return variable_name(assignment.value) in _parameters_of(tree)


def _parameters_of(tree: ast.FunctionDef | ast.Lambda) -> set[str]:
    return {node.arg for node in children_of(tree.args) if isinstance(node, ast.arg)}


def _does_nothing(statement: ast.stmt) -> bool:
    """Recognises a docstring, and a guard such as `if not VERBOSE: return`."""
    match statement:
        case ast.Expr(value=ast.Constant()) | ast.If(body=[ast.Return(value=None)], orelse=[]):
            return True
    return False


def _may_store_arguments(function: ast.expr, scope: Scope) -> bool:
    if not isinstance(function, ast.Attribute):
        return False
    return function.attr == "setdefault" or is_method_of_state(scope.resolve(function))


def _variables_in_use(nodes: list[ast.AST], logged: set[ast.AST]) -> set[str]:
    """Returns the variables that something else than logging may read."""
    used = set()
    for node in nodes:
        if isinstance(node, (ast.Name, ast.Attribute)):
            if isinstance(node.ctx, ast.Load) and node not in logged:
                used.add(variable_name(node))
        elif isinstance(node, (ast.Global, ast.Nonlocal)):
            used.update(node.names)
    return used


def _fillings(tree: ast.FunctionDef | ast.Lambda, nodes: list[ast.AST], *, is_wrapper: bool) -> dict[Any, ast.Name]:
    """Returns the statements that add to a dict or list which the function has created, each with that variable."""
    created: list[str] = []
    fillings: dict[Any, ast.Name] = {}
    for node in nodes:
        match node:
            case ast.Assign(targets=[ast.Name(id=name)], value=ast.Dict() | ast.List()):
                created.append(name)
            case ast.Assign(targets=[ast.Subscript(value=ast.Name() as container)]):
                fillings[node] = container
            case ast.Expr(value=ast.Call(func=ast.Attribute(value=ast.Name() as container, attr=method))):
                if method in _FILLING_METHODS:
                    fillings[node] = container

    if tree.args.kwarg and not is_wrapper:  # a wrapper passes its keywords on
        created.append(tree.args.kwarg.arg)

    # A variable that is bound twice may refer to an object in the state.
    bindings = Counter(map(name_bound_by, nodes))
    return {node: one for node, one in fillings.items() if one.id in created and bindings[one.id] == 1}


def _serves_only_logging(node: Any, logged: set[ast.AST], used: set[str]) -> bool:
    """`node` is an `if` or an assignment."""
    if isinstance(node, ast.If):
        return logged.issuperset(node.body + node.orelse)
    targets = node.targets if isinstance(node, ast.Assign) else [node.target]
    return all(_is_unused(target, used) for target in targets)


def _is_unused(target: ast.expr, used: set[str]) -> bool:
    return isinstance(target, ast.Name) and target.id not in used
