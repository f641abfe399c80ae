"""Finds the calls of the clock and of random generators that a command can reach, by reading the application's source.

It follows only what a name clearly refers to. Code without source, and that of other packages, is not read.
"""

from __future__ import annotations

import ast
import dataclasses
import functools
import operator
import random
import types
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from ..._util.module_origins import is_application
from ..context import RESERVED_ATTRIBUTE
from ..definition.interface import ALARM_HANDLER, Interface
from ..definition.replicated import Replicated
from ..definition.upgrades import has_upgrade
from ..timed import Timed
from ..versions.sources import source_of
from .counters import drawn_counter, increased_counters
from .fallbacks import field_test, passed_fields
from .findings import Check, Finding
from .logged_values import logged_nodes
from .names import UNKNOWN, Attributes, Bound, Instance, Scope, bind, class_of, is_a
from .silencing import is_field_silenced, is_line_silenced
from .sources import Source, Sources, generator_seeded_by, salted_hash

_DEPLOYING: Final = (
    "To deploy that edit to an existing cluster, raise the class's version, mark each affected command with "
    "`@command(changed=<version>)`, and stop each node gracefully, so that it replays nothing. Then run "
    "`raftify_cli verify`, because the nodes may differ already"
)
_COMPARISONS: Final[dict[type, Callable[[int, int], bool]]] = {
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
}


class _Call(NamedTuple):
    #: `file:line`
    place: str
    source: Source
    #: The field whose default factory makes the call, such as `Ticket.id`.
    field: str = ""
    #: Whether the call is in a method of a `Replicated` class.
    has_context: bool = True


def find_calls(interface: Interface) -> list[Finding]:
    """Reads the newest version of a class. The code that only older versions run must stay as it is."""
    findings = []
    with suppress(Exception):  # it looks at arbitrary objects
        search = _Search(interface)
        for name, method in _entry_points(interface, search.attributes):
            with suppress(Exception):
                findings += [_finding(name, call) for call in search.calls_from(method)]
    return findings


def _entry_points(interface: Interface, attributes: Attributes) -> Iterator[tuple[str, Any]]:
    for path, cls, layout in interface.owners():
        functions = [signature.function for signature in layout.commands.values()]
        functions += [hook for hooks in layout.hooks.values() for hook in hooks]
        for function in functions:
            yield f"{cls.__name__}.{function.__name__}", Bound(function, Instance(cls))

        names = [ALARM_HANDLER] if issubclass(cls, Timed) else []
        if path and path[-1].begins:  # the first call to its key creates the part
            names.append("__init__")
        if not path and has_upgrade(cls):
            names.append("upgrade")
        for name in names:
            yield f"{cls.__name__}.{name}", bind(attributes.of_class(cls, name), cls, Instance(cls))


def _finding(entry_point: str, call: _Call) -> Finding:
    if call.field:
        action = f"omits {call.field}, whose default factory {call.source.problem}"
        advice = f"Pass a value for {call.field} here. {call.source.advice}"
    else:
        action = call.source.problem
        advice = call.source.advice
        if not call.has_context:
            advice += ". Do that in the command, and pass the value to this function or record"

    problem = f"{call.place}: {entry_point} {action}"
    subject = f"{call.place} {call.field} {call.source.name}"
    return Finding(Check.CALL, subject, problem, f"{advice}. {_DEPLOYING}", "that line")


class _Search:
    """Follows functions and classes, and reads each function once."""

    def __init__(self, interface: Interface) -> None:
        owners = [(cls, layout) for _, cls, layout in interface.owners()]
        self._packages = {base.__module__.partition(".")[0] for cls, _ in owners for base in cls.__mro__}

        kinds = [field.own for field in interface.fields.values()]
        kinds += [kind for _, layout in owners for one in layout.commands.values() for kind in one.kinds.values()]
        records = [cls for kind in kinds for _, cls in kind.classes if is_a(cls, type)]
        self.attributes = Attributes([*(cls for cls, _ in owners), *records])

        self.version = interface.version
        self.sources = Sources()
        #: The generators that the current entry point has seeded so far.
        self.seeded: set[random.Random] = set()
        #: The calls that a function reaches, and the generators that are seeded afterwards.
        self._results: dict[object, tuple[list[_Call], set[random.Random]]] = {}
        self._trees: dict[str, dict[types.CodeType, ast.FunctionDef | ast.Lambda]] = {}

    def calls_from(self, entry_point: Any) -> list[_Call]:
        self.seeded = set()
        return self.follow(entry_point, is_result_logged=False)

    def follow(self, target: Any, *, is_result_logged: bool, passed: frozenset[str] = frozenset()) -> list[_Call]:
        """Returns the calls that a function reaches, or nothing if `target` is not a function of the application.
        For a `__post_init__`, `passed` names the fields that have a value.
        """
        receiver = UNKNOWN
        if is_a(target, Bound):
            target, receiver = target.function, target.receiver
        elif is_a(target, types.MethodType):
            target, receiver = target.__func__, target.__self__

        tree = self._tree_of(target)
        if tree is None:
            wrapped = _wrapped_by(target)
            return [] if wrapped is None else self.follow(Bound(wrapped, receiver), is_result_logged=is_result_logged)

        receiver_id = id(receiver.annotation if is_a(receiver, Instance) else receiver)
        key = target, receiver_id, is_result_logged, frozenset(self.seeded), passed
        if key not in self._results:
            self._results[key] = [], set()  # for a function that calls itself
            calls = _FunctionReader(
                self, target, tree, receiver, is_result_logged=is_result_logged, passed=passed
            ).read()
            # A decorator's wrapper usually calls its function with `*args`, which hides the receiver.
            if (wrapped := _wrapped_by(target)) is not None:
                calls += self.follow(Bound(wrapped, receiver), is_result_logged=is_result_logged)
            self._results[key] = list(dict.fromkeys(calls)), set(self.seeded)

        calls, seeded = self._results[key]
        self.seeded |= seeded
        return calls

    def _tree_of(self, function: Any) -> ast.FunctionDef | ast.Lambda | None:
        if not is_a(function, types.FunctionType):
            return None
        names = function.__globals__
        if not is_application(names.get("__name__") or "", names.get("__file__"), self._packages):
            return None

        file = function.__code__.co_filename
        if file not in self._trees:
            source = source_of(file, names)
            self._trees[file] = {} if source is None else source.functions
        return self._trees[file].get(function.__code__)


def _wrapped_by(function: Any) -> Any:
    if is_a(function, functools.partial):
        return function.func
    if is_a(function, (types.FunctionType, functools._lru_cache_wrapper)):
        return vars(function).get("__wrapped__")
    return None


class _FunctionReader(ast.NodeVisitor):
    """Visits the body of one function, in the order in which it runs."""

    def __init__(
        self,
        search: _Search,
        function: types.FunctionType,
        tree: ast.FunctionDef | ast.Lambda,
        receiver: Any,
        *,
        is_result_logged: bool,
        passed: frozenset[str],
    ) -> None:
        self._search = search
        self._file = function.__code__.co_filename
        self._tree = tree
        self._function = function
        self._receiver = receiver
        self._is_result_logged = is_result_logged
        self._passed = passed
        self._scope = self._new_scope()
        self._counters = increased_counters(tree, self._scope)
        self._calls: list[_Call] = []

    def _new_scope(self) -> Scope:
        scope = Scope(self._function, self._receiver, self._search.attributes)
        scope.declare_parameters(self._tree.args, self._receiver)
        return scope

    @functools.cached_property
    def _logged(self) -> set[ast.AST]:
        """Most functions reach no source, and never need this."""
        return logged_nodes(self._tree, self._new_scope(), is_result_logged=self._is_result_logged)

    def read(self) -> list[_Call]:
        self._visit_body(self._tree)
        return self._calls

    # ---- statements --------------------------------------------------------------------------------------------------

    def _visit_body(self, function: ast.FunctionDef | ast.Lambda) -> None:
        if isinstance(function, ast.Lambda):
            self.visit(function.body)
        else:
            self._visit_block(function.body)

    def _visit_block(self, statements: list[ast.stmt]) -> bool:
        """Skips the branches for older class versions. Returns whether the block always leaves the function."""
        for statement in statements:
            if isinstance(statement, ast.If) and (is_taken := self._version_test(statement.test)) is not None:
                if self._visit_block(statement.body if is_taken else statement.orelse):
                    return True
                continue

            self.visit(statement)
            if isinstance(statement, (ast.Return, ast.Raise)):
                return True
        return False

    def _version_test(self, test: ast.expr) -> bool | None:
        """Returns the result of a test such as `self.raft.version < 2` in the newest version, or None if it is unknown."""
        match test:
            case ast.Compare(
                left=ast.Attribute(value=ast.Attribute(attr=context), attr="version"),
                ops=[comparison],
                comparators=[ast.Constant(value=int(number))],
            ) if context == RESERVED_ATTRIBUTE and type(comparison) in _COMPARISONS:
                return _COMPARISONS[type(comparison)](self._search.version, number)
        return field_test(test, self._passed)

    def visit_BoolOp(self, node: ast.BoolOp) -> None:
        for value in node.values:
            self.visit(value)
            if field_test(value, self._passed) is isinstance(node.op, ast.Or):
                return

    def visit_If(self, node: ast.If) -> None:
        self.visit(node.test)
        is_taken = self._version_test(node.test)
        if is_taken is not False:
            self._visit_block(node.body)
        if is_taken is not True:
            self._visit_block(node.orelse)

    def visit_IfExp(self, node: ast.IfExp) -> None:
        is_taken = self._version_test(node.test)
        if is_taken is None:
            self.generic_visit(node)
        else:
            self.visit(node.body if is_taken else node.orelse)

    def visit_Assign(self, node: ast.Assign) -> None:
        self._visit_assignment(node.targets, node.value)

    def visit_AnnAssign(self, node: ast.AnnAssign | ast.NamedExpr) -> None:
        if node.value is not None:
            self._visit_assignment([node.target], node.value)

    visit_NamedExpr = visit_AnnAssign

    def _visit_assignment(self, targets: list[ast.expr], value: ast.expr) -> None:
        self.visit(value)
        resolved = self._scope.resolve(value)
        for target in targets:
            self.visit(target)
            self._scope.assign(target, resolved)

    def visit_For(self, node: ast.For) -> None:
        self._enter_loop(node)
        self._visit_block(node.body)
        self._visit_block(node.orelse)

    def _enter_loop(self, loop: ast.For | ast.comprehension) -> None:
        self.visit(loop.iter)
        self._scope.assign(loop.target, self._scope.element_of(loop.iter))

    def visit_ListComp(self, node: ast.ListComp | ast.SetComp | ast.GeneratorExp | ast.DictComp) -> None:
        outer = dict(self._scope.variables)
        for loop in node.generators:
            self._enter_loop(loop)
            for condition in loop.ifs:
                self.visit(condition)

        for result in (node.key, node.value) if isinstance(node, ast.DictComp) else (node.elt,):
            self.visit(result)
        self._scope.variables = outer

    visit_SetComp = visit_GeneratorExp = visit_DictComp = visit_ListComp

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.Lambda) -> None:
        outer = dict(self._scope.variables)
        self._scope.declare_parameters(node.args)
        self._visit_body(node)
        self._scope.variables = outer

    visit_Lambda = visit_FunctionDef

    def visit_Import(self, node: ast.Import | ast.ImportFrom) -> None:
        self._scope.add_import(node)

    visit_ImportFrom = visit_Import

    # ---- expressions -------------------------------------------------------------------------------------------------

    def visit_Name(self, node: ast.Name | ast.Attribute) -> None:
        """Follows a function wherever it is mentioned, because it may be passed to `sorted` or `map`."""
        if isinstance(node, ast.Attribute):
            self.visit(node.value)
        if isinstance(node.ctx, ast.Load):
            self._follow(self._scope.resolve(node), node)
            if self._counters and (counter := self._counters.get(ast.unparse(node))) is not None:
                self._report(node, counter)

    visit_Attribute = visit_Name

    def _follow(self, target: Any, node: ast.expr, passed: frozenset[str] = frozenset()) -> None:
        calls = self._search.follow(target, is_result_logged=False, passed=passed)
        if calls and node in self._logged:
            calls = self._search.follow(target, is_result_logged=True, passed=passed)
        self._calls += calls

    def visit_Call(self, node: ast.Call) -> None:
        self.generic_visit(node)
        function = self._scope.resolve(node.func)

        generator = generator_seeded_by(function)
        if generator is not None and (node.args or node.keywords):
            self._search.seeded.add(generator)

        source = self._source_of(function, node.args, node.keywords) or drawn_counter(function, node, self._scope)
        if source is None and function is hash and node.args:
            source = salted_hash(self._scope.resolve(node.args[0]))
        if source is not None:
            self._report(node, source)
        elif is_a(function, type):
            self._visit_construction(function, node)

    def _source_of(self, function: Any, args: list[ast.expr], keywords: list[ast.keyword]) -> Source | None:
        """Returns None if this call of the function is deterministic."""
        count = len(args) + len(keywords)
        if is_a(function, functools.partial):
            function, count = function.func, count + len(function.args) + len(function.keywords)

        source = self._search.sources.find(function)
        if source is None or source.generator in self._search.seeded:
            return None
        if source.safe_argument_count is not None and (count >= source.safe_argument_count or _has_stars(args, [])):
            return None
        if function is random.Random and self._seeds_a_generator():
            return None
        return source

    def _seeds_a_generator(self) -> bool:
        names = {node.attr for node in ast.walk(self._tree) if isinstance(node, ast.Attribute)}
        return not names.isdisjoint(("seed", "setstate"))

    def _report(self, node: ast.expr, source: Source, field: str = "") -> None:
        if node not in self._logged and not is_line_silenced(Check.CALL, self._file, node):
            has_context = issubclass(class_of(self._receiver), Replicated)
            self._calls.append(_Call(f"{self._file}:{node.lineno}", source, field, has_context))

    def _visit_construction(self, cls: type[Any], node: ast.Call) -> None:
        for name, passed in (
            ("__init__", frozenset[str]()),
            ("__post_init__", passed_fields(cls, node, self._tree.args)),
        ):
            self._follow(bind(self._search.attributes.of_class(cls, name), cls, Instance(cls)), node, passed)

        for name, factory in _omitted_factories(cls, node):
            sources = self._sources_of_factory(factory)
            if sources and not is_field_silenced(Check.CALL, cls, name):
                self._report(node, sources[0], f"{cls.__name__}.{name}")

    def _sources_of_factory(self, factory: Any) -> list[Source]:
        if (source := self._source_of(factory, [], [])) is not None:
            return [source]
        if not is_a(factory, type):
            return [call.source for call in self._search.follow(factory, is_result_logged=False)]

        inner = _omitted_factories(factory, ast.Call(ast.Name(factory.__name__), [], []))
        return [source for _, one in inner for source in self._sources_of_factory(one)]


def _has_stars(args: list[ast.expr], keywords: list[ast.keyword]) -> bool:
    return any(isinstance(one, ast.Starred) for one in args) or any(one.arg is None for one in keywords)


def _omitted_factories(cls: type[Any], call: ast.Call) -> list[tuple[str, Any]]:
    """Returns the name and the default factory of each field of a record that the call certainly omits."""
    fields: Any
    if dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
    elif issubclass(cls, msgspec.Struct):
        fields = msgspec.structs.fields(cls)
    else:
        return []

    factories = [(one.name, one.default_factory) for one in fields if callable(one.default_factory)]
    if not factories or _has_stars(call.args, call.keywords):
        return []

    positional = getattr(cls, "__match_args__", [one.name for one in fields])
    given = {*positional[: len(call.args)], *(one.arg for one in call.keywords)}
    return [(name, factory) for name, factory in factories if name not in given]
