"""Finds the calls of the clock and of random generators that a command can reach, by reading the application's source.

It follows only what a name clearly refers to. Code without source, and that of other packages, is not read.
"""

import ast
import dataclasses
import functools
import random
import types
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

import msgspec

from ..._replicated.definition.datastore_hints import Benefit, with_hint
from ..._replicated.definition.interface import ALARM_HANDLER, Interface
from ..._replicated.definition.replicated import Replicated
from ..._replicated.definition.upgrades import has_upgrade
from ..._replicated.timed import Timed
from ..._replicated.versions.sources import source_of
from ..._util.models import is_model
from ..._util.module_origins import is_application
from .cached_properties import CachedProperties
from .counters import drawn_counter, increased_counters
from .fallbacks import Arguments, Parameters, Values
from .findings import Check, Finding
from .handler_keys import HandlerKeys, constant_of
from .handlers import Handlers, as_function, is_unbound_method, may_call_arguments
from .logged_values import LoggedValues
from .model_calls import (
    clock_comparisons,
    creating_method,
    model_that_validates,
    omitted_model_factories,
    validated_fields,
    validators_of_assignment,
    validators_of_creation,
)
from .names import (
    UNKNOWN,
    Attributes,
    Bound,
    Instance,
    Scope,
    bind,
    class_of,
    identity_of,
    is_a,
    is_inferred,
    names_its_receiver,
    unbind,
    wrapped_by,
)
from .passed_fields import Fields, PassedFields, is_of_pydantic
from .replaced_fields import ReplacedField, hooks_that_set
from .replacements import call_of_partial
from .silencing import is_field_silenced, is_line_silenced
from .sources import Source, UnstableFunctions, generator_seeded_by, salted_hash
from .syntax import children_of, nodes_in

_DEPLOYING: Final = (
    "To deploy that edit to an existing cluster, raise the class's version, mark each affected command with "
    "`@command(changed=<version>)`, and stop each node gracefully, so that it replays nothing. Then run "
    "`raftify_cli verify`, because the nodes may differ already"
)
#: Each level of calls takes a dozen frames of the stack, or more. Deeper functions are read afterwards.
_MAX_DEPTH: Final = 25
_UNKNOWN_ARGUMENTS: Final = Arguments()
_HIDDEN_ARGUMENTS: Final = Arguments(may_pass_all=True)
_CALL_OF_FACTORY: Final = ast.Call(ast.Name("factory"), [], [])
_FUNCTIONS: Final = (Bound, types.FunctionType, types.MethodType, functools.partial, functools._lru_cache_wrapper)


class _Call(NamedTuple):
    #: `file:line`
    place: str
    source: Source
    #: The field whose default factory makes the call, such as `Ticket.id`.
    field: str = ""
    #: Whether the call is in a method of a `Replicated` class.
    has_context: bool = True


@dataclasses.dataclass(frozen=True)
class _Postponed:
    """Stands for the calls of a function that was too deep to read, or that is still being read."""

    key: object
    seeded: frozenset[random.Random]
    is_indirect: bool
    follow: Callable[[], list[_Call | _Postponed]] = dataclasses.field(compare=False)


def find_calls(interface: Interface) -> list[Finding]:
    """Reads the newest version of a class. The code that only older versions run must stay as it is."""
    #: The entry points that reach each mistake, each with its call.
    reached: dict[str, dict[str, _Call]] = {}
    with suppress(Exception):  # it looks at arbitrary objects
        search = _Search(interface)
        for name, method in _entry_points(interface, search.attributes):
            with suppress(Exception):
                for call in search.calls_from(method):
                    subject = f"{call.place} {call.field} {call.source.name}"
                    reached.setdefault(subject, {}).setdefault(name, call)
    return [_finding(interface, subject, calls) for subject, calls in reached.items()]


def _entry_points(interface: Interface, attributes: Attributes) -> Iterator[tuple[str, Any]]:
    if interface.is_datastore:  # only its migration must be deterministic
        cls = interface.cls
        if cls.__raftify__.before is not None and has_upgrade(cls):
            yield f"{cls.__name__}.upgrade", bind(attributes.of_class(cls, "upgrade"), cls, Instance(cls))
        return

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


def _finding(interface: Interface, subject: str, calls: dict[str, _Call]) -> Finding:
    first, *others = calls
    call = calls[first]
    if call.field:
        action = f"omits {call.field}, whose default factory {call.source.problem}"
        advice = (
            f"Pass a value for {call.field} here, computed as in the factory except for that call. {call.source.advice}"
        )
    else:
        action = call.source.problem
        advice = call.source.advice
        if call.source.needs_context and not call.has_context:
            advice += ". Do that in the command, and pass the value to this function or record"

    problem = f"{call.place}: {first} {action}"
    if others:
        problem += f"; this line is also reached from {', '.join(others)}"

    advice = f"{advice}. {_DEPLOYING}"
    is_in_migration = f"{interface.cls.__name__}.upgrade" in calls and has_upgrade(interface.cls)
    if call.source.suits_datastore and not is_in_migration:
        advice = with_hint(advice, Benefit.ANY_CODE, interface)
    return Finding(Check.CALL, subject, problem, advice, "that line")


class _Search:
    """Follows functions and classes, and reads each function once for each way in which it is called."""

    def __init__(self, interface: Interface) -> None:
        owners = [(cls, layout) for _, cls, layout in interface.owners()]
        self._packages = {base.__module__.partition(".")[0] for cls, _ in owners for base in cls.__mro__}

        kinds = [field.own for field in interface.fields.values()]
        kinds += [kind for _, layout in owners for one in layout.commands.values() for kind in one.kinds.values()]
        records = [cls for kind in kinds for _, cls in kind.classes if is_a(cls, type)]
        self.attributes = Attributes([*(cls for cls, _ in owners), *records])

        self.version = interface.version
        self.unstable_functions = UnstableFunctions()
        self.cached_properties = CachedProperties(interface, records)
        self.nodes_in_function: Callable[[ast.AST], list[ast.AST]] = functools.cache(nodes_in)
        logged = functools.partial(LoggedValues, self.attributes, self._packages, self._tree_of, self.nodes_in_function)
        self._logged_values = {one: logged(accepts_callable=one) for one in (False, True)}
        #: Whether a step to the current code was inferred, as through a handler. Only such code gets the exemptions that
        #: can hide a mistake: for a default that seems to be replaced, and for a duration that a callable object keeps.
        self.is_indirect = False
        #: The generators that the current entry point has seeded so far.
        self.seeded: set[random.Random] = set()
        #: The calls that a function reaches, and the generators that are seeded afterwards.
        self._results: dict[object, tuple[list[_Call | _Postponed], set[random.Random]]] = {}
        self._parameters_of = functools.cache(lambda tree: Parameters(tree, self.nodes_in_function(tree)))
        self._depth = 0
        self._trees: dict[str, dict[types.CodeType, ast.FunctionDef | ast.Lambda]] = {}
        self._function_trees = functools.cache(self._find_tree)

    @property
    def logged_values(self) -> LoggedValues:
        return self._logged_values[self.is_indirect]

    @contextmanager
    def step(self, *, is_indirect: bool) -> Iterator[None]:
        """Everything behind an indirect step is indirect too."""
        before = self.is_indirect
        self.is_indirect = before or is_indirect
        try:
            yield
        finally:
            self.is_indirect = before

    def calls_from(self, entry_point: Any) -> list[_Call]:
        self.seeded = set()
        pending = self.follow(entry_point, is_result_logged=False)[::-1]
        seen: dict[_Call | _Postponed, None] = {}
        while pending:
            if (one := pending.pop()) not in seen:
                seen[one] = None
                if isinstance(one, _Postponed):
                    self.seeded = set(one.seeded)
                    with self.step(is_indirect=one.is_indirect):
                        pending += reversed(one.follow())
        return [one for one in seen if isinstance(one, _Call)]

    def follow(
        self, target: Any, arguments: Arguments = _UNKNOWN_ARGUMENTS, *, is_result_logged: bool
    ) -> list[_Call | _Postponed]:
        """Returns the calls that a function reaches, or nothing if `target` is not a function of the application."""
        function, receiver = unbind(target)
        calls = self._read(function, receiver, arguments, is_result_logged=is_result_logged)

        # A decorator's wrapper usually calls its function with `*args`, which hides the receiver and the arguments.
        if (wrapped := wrapped_by(function)) is None:
            return calls
        if is_a(function, functools.partial):
            arguments = Arguments(
                (*(one is not None for one in function.args), *arguments.positional),
                (*((name, one is not None) for name, one in function.keywords.items()), *arguments.keywords),
                may_pass_all=arguments.may_pass_all,
                known=arguments.known,
            )
        return calls + self.follow(Bound(wrapped, receiver), arguments, is_result_logged=is_result_logged)

    def _read(
        self, function: Any, receiver: Any, arguments: Arguments, *, is_result_logged: bool
    ) -> list[_Call | _Postponed]:
        if (tree := self._tree_of(function)) is None:
            return []

        values = self._parameters_of(tree).values_for(arguments, self.version, is_bound=receiver is not UNKNOWN)
        key = function, identity_of(receiver), is_result_logged, frozenset(self.seeded), values, self.is_indirect
        if key not in self._results:
            follow = functools.partial(self._read, function, receiver, arguments, is_result_logged=is_result_logged)
            postponed = _Postponed(key, frozenset(self.seeded), self.is_indirect, follow)
            if self._depth >= _MAX_DEPTH:
                return [postponed]

            self._results[key] = [postponed], set()  # for a function that calls itself
            self._depth += 1
            try:
                calls = _FunctionReader(
                    self, function, tree, receiver, values, is_result_logged=is_result_logged
                ).read()
            finally:
                self._depth -= 1
            self._results[key] = list(dict.fromkeys(calls)), set(self.seeded)

        calls, seeded = self._results[key]
        self.seeded |= seeded
        return calls

    def _tree_of(self, function: Any) -> ast.FunctionDef | ast.Lambda | None:
        return self._function_trees(function) if is_a(function, types.FunctionType) else None

    def _find_tree(self, function: types.FunctionType) -> ast.FunctionDef | ast.Lambda | None:
        names = function.__globals__
        if not is_application(names.get("__name__") or "", names.get("__file__"), self._packages):
            return None

        file = function.__code__.co_filename
        if file not in self._trees:
            source = source_of(file, names)
            self._trees[file] = {} if source is None else source.functions
        return self._trees[file].get(function.__code__)


class _FunctionReader(ast.NodeVisitor):
    """Visits the body of one function, in the order in which it runs."""

    def __init__(
        self,
        search: _Search,
        function: types.FunctionType,
        tree: ast.FunctionDef | ast.Lambda,
        receiver: Any,
        values: Values,
        *,
        is_result_logged: bool,
    ) -> None:
        self._search = search
        self._file = function.__code__.co_filename
        self._tree = tree
        self._function = function
        self._wrapped = wrapped_by(function)
        self._receiver = receiver
        self._is_result_logged = is_result_logged
        self._values = values
        self._scope = Scope(function, receiver, search.attributes)
        self._scope.declare_parameters(tree.args, receiver)
        self._nodes = search.nodes_in_function(tree)
        self._counters = increased_counters(self._nodes, self._scope)

        known = dict(values.known)
        self._handlers = Handlers(self._scope, search.attributes, HandlerKeys(self._scope, self._nodes, known))
        self._passed = PassedFields(self._scope, tree, self._nodes, known)
        self._calls: list[_Call | _Postponed] = []

    def _is_logged(self, node: ast.AST) -> bool:
        """Most functions reach no source, and never need this."""
        target = Bound(self._function, self._receiver)
        return self._search.logged_values.is_logged(node, target, is_result_logged=self._is_result_logged)

    def read(self) -> list[_Call | _Postponed]:
        with suppress(RecursionError):  # an expression is nested too deeply, so report what was reached
            self._visit_body(self._tree)
        return self._calls

    def generic_visit(self, node: ast.AST) -> None:
        for child in children_of(node):
            self.visit(child)

    def visit_Constant(self, node: ast.Constant) -> None:
        pass

    # ---- statements --------------------------------------------------------------------------------------------------

    def _visit_body(self, function: ast.FunctionDef | ast.Lambda) -> None:
        if isinstance(function, ast.Lambda):
            self.visit(function.body)
        else:
            self._visit_block(function.body)

    def _visit_block(self, statements: list[ast.stmt]) -> bool:
        """Skips the branches that cannot run. Returns whether the block always leaves the function."""
        for statement in statements:
            if isinstance(statement, ast.If) and (is_taken := self._values.result_of(statement.test)) is not None:
                if self._visit_block(statement.body if is_taken else statement.orelse):
                    return True
                continue

            self.visit(statement)
            if isinstance(statement, (ast.Return, ast.Raise)):
                return True
        return False

    def visit_BoolOp(self, node: ast.BoolOp) -> None:
        for value in node.values:
            self.visit(value)
            if self._values.result_of(value) is isinstance(node.op, ast.Or):
                return

    def visit_If(self, node: ast.If) -> None:
        self.visit(node.test)
        is_taken = self._values.result_of(node.test)
        before, outcomes = self._values, []
        for result, block in ((True, node.body), (False, node.orelse)):
            if is_taken in (None, result):
                self._values = before.assuming(node.test, result)
                if not self._visit_block(block):
                    outcomes.append(self._values)
        self._values = functools.reduce(Values.merged_with, outcomes) if outcomes else before

    def visit_IfExp(self, node: ast.IfExp) -> None:
        is_taken = self._values.result_of(node.test)
        if is_taken is None:
            self.generic_visit(node)
        else:
            self.visit(node.body if is_taken else node.orelse)

    def visit_With(self, node: ast.With) -> None:
        for item in node.items:
            self.visit(item.context_expr)
            if item.optional_vars is not None:
                self._handlers.assign(item.optional_vars, [])
                self._passed.assign(item.optional_vars, None)
            if (manager := self._scope.resolve(item.context_expr)) is not UNKNOWN:
                for name in ("__enter__", "__exit__"):
                    self._follow(self._search.attributes.get(manager, name), item.context_expr)
        self._visit_block(node.body)

    def visit_Assign(self, node: ast.Assign) -> None:
        self._visit_assignment(node.targets, node.value)

    def visit_AnnAssign(self, node: ast.AnnAssign | ast.NamedExpr) -> None:
        if node.value is not None:
            self._visit_assignment([node.target], node.value)

    visit_NamedExpr = visit_AnnAssign

    def _visit_assignment(self, targets: list[ast.expr], value: ast.expr) -> None:
        self.visit(value)
        resolved = self._scope.resolve(self._values.chosen(value))
        handlers = self._handlers.selected_by(value)
        for target in targets:
            self.visit(target)
            self._handlers.assign(target, handlers)
            self._passed.assign(target, value)
            self._scope.assign(target, resolved)
            if isinstance(target, ast.Name):
                self._values = self._values.after_assigning(target.id, value)

    def visit_Return(self, node: ast.Return) -> None:
        if node.value is not None:
            self.visit(node.value)
            self._follow_handlers(node.value)

    def visit_For(self, node: ast.For) -> None:
        self._enter_loop(node)
        self._visit_block(node.body)
        self._visit_block(node.orelse)

    def _enter_loop(self, loop: ast.For | ast.comprehension) -> None:
        self.visit(loop.iter)
        self._handlers.assign(loop.target, self._handlers.elements_of(loop.iter))
        self._passed.assign(loop.target, None)
        self._scope.assign(loop.target, self._scope.element_of(loop.iter))

    def visit_ListComp(self, node: ast.ListComp | ast.SetComp | ast.GeneratorExp | ast.DictComp) -> None:
        outer = dict(self._scope.variables), dict(self._handlers.variables)
        for loop in node.generators:
            self._enter_loop(loop)
            for condition in loop.ifs:
                self.visit(condition)

        for result in (node.key, node.value) if isinstance(node, ast.DictComp) else (node.elt,):
            self.visit(result)
        self._scope.variables, self._handlers.variables = outer

    visit_SetComp = visit_GeneratorExp = visit_DictComp = visit_ListComp

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.Lambda) -> None:
        outer = dict(self._scope.variables), dict(self._handlers.variables), self._values
        self._scope.declare_parameters(node.args)
        self._handlers.hide(node.args)
        self._values = self._values.inside(node.args)
        self._visit_body(node)
        self._scope.variables, self._handlers.variables, self._values = outer

    visit_Lambda = visit_FunctionDef

    def visit_Import(self, node: ast.Import | ast.ImportFrom) -> None:
        self._scope.add_import(node)

    visit_ImportFrom = visit_Import

    # ---- expressions -------------------------------------------------------------------------------------------------

    def visit_Name(self, node: ast.Name | ast.Attribute) -> None:
        """Follows a function wherever it is mentioned, because it may be passed to `sorted` or `map`."""
        if isinstance(node, ast.Attribute):
            self.visit(node.value)
        else:
            self._passed.use(node)
        if isinstance(node.ctx, ast.Load):
            self._follow(self._scope.resolve(node), node)
            if self._counters and (counter := self._counters.get(ast.unparse(node))) is not None:
                self._report(node, counter)

    def visit_Attribute(self, node: ast.Attribute) -> None:
        self.visit_Name(node)
        if not isinstance(node.ctx, ast.Store) or (model := model_that_validates(node, self._scope)) is None:
            return

        for source in clock_comparisons(model, {node.attr: self._passed.of_assignment(node)}):
            self._report(node, source)
        with self._search.step(is_indirect=is_inferred(self._scope.resolve(node.value))):
            for validator, arguments in validators_of_assignment(model, node.attr):
                self._follow(validator, node, arguments)

    def _follow(self, target: Any, node: ast.expr, arguments: Arguments = _UNKNOWN_ARGUMENTS) -> None:
        if not is_a(target, _FUNCTIONS):
            return
        if target is self._wrapped:  # the search follows it, with the wrapper's arguments
            return
        with self._search.step(is_indirect=is_inferred(target)):
            calls = self._search.follow(target, arguments, is_result_logged=False)
            if calls and self._is_logged(node):
                calls = self._search.follow(target, arguments, is_result_logged=True)
        self._calls += calls

    def visit_Call(self, node: ast.Call) -> None:
        if self._values.has_passed(node):  # the default of `options.get("now", default)` is not used
            return
        if not isinstance(node.func, ast.Name):
            self.visit(node.func.value if isinstance(node.func, ast.Attribute) else node.func)
        for argument in (*node.args, *node.keywords):
            self.visit(argument)

        function = self._scope.resolve(node.func)
        self._follow_handlers_in_arguments(node, function)
        if isinstance(node.func, ast.Attribute) and node.func.attr in ("model_copy", "copy"):
            self._visit_copy(node, node.func)

        for handler in self._handlers.selected_by(node.func):
            with self._search.step(is_indirect=True):
                self._visit_call_of_handler(as_function(handler), node)
        if function is not UNKNOWN:
            self._visit_call_of(function, node, self._arguments_of(node, function))

    def _follow_handlers_in_arguments(self, call: ast.Call, function: Any) -> None:
        for name, value in (*((None, one) for one in call.args), *((one.arg, one.value) for one in call.keywords)):
            if self._handlers.selected_by(value) and (name == "key" or may_call_arguments(function)):
                self._follow_handlers(value)

    def _follow_handlers(self, node: ast.expr) -> None:
        """Follows the handlers that this function hands to other code, which may call them."""
        for handler in self._handlers.selected_by(node):
            with self._search.step(is_indirect=True):
                self._follow(as_function(handler), node, _HIDDEN_ARGUMENTS)

    def _visit_call_of_handler(self, handler: Any, node: ast.Call) -> None:
        receiver = self._scope.resolve(node.args[0]) if node.args and is_unbound_method(handler) else UNKNOWN
        arguments = self._arguments_of(node, handler)
        arguments = arguments._replace(may_pass_all=not arguments.is_complete)
        if is_a(receiver, Instance):
            self._follow(Bound(handler, receiver), node, arguments._replace(positional=arguments.positional[1:]))
        else:
            self._visit_call_of(handler, node, arguments)

    def _visit_call_of(self, function: Any, node: ast.Call, arguments: Arguments) -> None:
        if is_a(function, _FUNCTIONS):
            self._follow(function, node, arguments)
        elif not is_a(function, (type, types.BuiltinFunctionType)):
            method = self._search.attributes.get(function, "__call__")
            with self._search.step(is_indirect=True):
                self._follow(method, node, arguments._replace(may_pass_all=not arguments.is_complete))

        generator = generator_seeded_by(function)
        if generator is not None and (node.args or node.keywords):
            self._search.seeded.add(generator)

        source = self._source_of(function, node) or drawn_counter(function, node, self._scope)
        if source is None and function is hash and node.args:
            source = salted_hash(node, self._scope.resolve(node.args[0]))
        if source is not None:
            self._report(node, source)
        elif is_a(function, type):
            self._visit_construction(function, node, arguments)
        elif (method := creating_method(function)) is not None:
            is_plain = is_of_pydantic(function.function) and function.function.__name__ == method
            with self._search.step(is_indirect=not is_plain):
                self._visit_creating_method(function.receiver, method, node)

    def _visit_creating_method(self, model: type[Any], method: str, node: ast.Call) -> None:
        if method == "model_validate":
            self._visit_validation(
                model, node, self._passed.of_validation(node), self._passed.shown_by_validation(node)
            )
            return

        if not self._search.is_indirect:
            self._report_factories(model, node, omitted_model_factories(model, self._passed.shown_by_keywords(node)))
        with self._search.step(is_indirect=True):
            factories = omitted_model_factories(model, self._passed.of_keywords(node))
            self._report_factories(model, node, factories, runs_hooks=False)

    def _arguments_of(self, call: ast.Call, function: Any) -> Arguments:
        arguments = self._values.arguments_of(call, self._scope)
        if is_a(function, _FUNCTIONS) and arguments.is_complete:
            arguments = arguments._replace(known=tuple(self._known_arguments(call)))
        if names_its_receiver(call, function, self._scope):
            return arguments._replace(positional=arguments.positional[1:])
        return arguments

    def _known_arguments(self, call: ast.Call) -> Iterator[tuple[str | int, Any]]:
        places: list[tuple[str | int, ast.expr]] = [*enumerate(call.args, start=-len(call.args))]
        places += [(one.arg, one.value) for one in call.keywords if one.arg]
        for place, argument in places:
            if (constant := constant_of(argument, self._scope)) is not UNKNOWN:
                yield place, constant
            elif isinstance(argument, ast.Name) and is_model(cls := self._passed.record_class_of(argument)):
                yield place, Instance(cls)

    def _source_of(self, function: Any, call: ast.Call) -> Source | None:
        """Returns None if this call of the function is deterministic."""
        if is_a(function, functools.partial):
            function, call = function.func, call_of_partial(function, call)

        found = self._search.unstable_functions.find(function, call)
        if found is None or found.generator in self._search.seeded:
            return None

        has_stars = any(isinstance(one, ast.Starred) for one in call.args)
        count = len(call.args) + len(call.keywords)
        if found.safe_argument_count is not None and (count >= found.safe_argument_count or has_stars):
            return None
        if function is random.Random and self._seeds_a_generator():
            return None
        return found.source_at(call)

    def _seeds_a_generator(self) -> bool:
        names = {node.attr for node in ast.walk(self._tree) if isinstance(node, ast.Attribute)}
        return not names.isdisjoint(("seed", "setstate"))

    def _report(self, node: ast.expr, source: Source, field: str = "") -> None:
        if not is_line_silenced(Check.CALL, self._file, node) and not self._is_logged(node):
            has_context = issubclass(class_of(self._receiver), Replicated)
            self._calls.append(_Call(f"{self._file}:{node.lineno}", source, field, has_context))

    def _visit_construction(self, cls: type[Any], node: ast.Call, arguments: Arguments) -> None:
        for name, passed in (("__init__", arguments), ("__post_init__", arguments.as_fields_of(cls))):
            self._follow(bind(self._search.attributes.of_class(cls, name), cls, Instance(cls)), node, passed)

        if is_model(cls) and node.args:
            self._visit_validation(cls, node, None, None)
        elif is_model(cls):
            self._visit_validation(cls, node, self._passed.of_keywords(node), self._passed.shown_by_keywords(node))
        elif not any(isinstance(one, ast.Starred) for one in node.args):
            factories = _omitted_factories(cls, len(node.args), self._passed.of_keywords(node))
            with self._search.step(is_indirect=any(one.arg is None for one in node.keywords)):
                self._report_factories(cls, node, factories)

    def _visit_validation(self, model: type[Any], node: ast.Call, passed: Fields, shown: Fields) -> None:
        """`shown` has the fields that the call shows by itself, and `passed` those that were inferred."""
        if not self._search.is_indirect:
            self._visit_factories_and_validators(model, node, shown)
        with self._search.step(is_indirect=True):
            self._visit_factories_and_validators(model, node, passed)

        for source in clock_comparisons(model, validated_fields(model, passed)):
            self._report(node, source)

    def _visit_factories_and_validators(self, model: type[Any], node: ast.Call, passed: Fields) -> None:
        self._report_factories(model, node, omitted_model_factories(model, passed))
        for validator, arguments in validators_of_creation(model, passed):
            self._follow(validator, node, arguments)

    def _visit_copy(self, node: ast.Call, method: ast.Attribute) -> None:
        """`copy` is the deprecated name of `model_copy`, but other classes have it too."""
        cls = self._passed.record_class_of(method.value)
        if cls is None and method.attr == "copy":
            return

        properties = self._search.cached_properties
        if not properties.are_stored:
            return

        origins = properties.origins_in(self._function, self._nodes)
        if origins.is_decoded_or_new(method.value):
            return

        update = self._passed.of_update(node)
        if update is None and not any(origins.is_argument(one.value) for one in node.keywords):
            return  # only a caller's dict can certainly name any field

        changed = None if update is None else {*update, *self._passed.assigned_after(node)}
        is_result = origins.is_command and isinstance(self._passed.parent_of(node), ast.Return)
        is_only_dumped = is_result or self._passed.is_only_dumped(node)
        for source in properties.outdated_by_copy(cls, changed, self._function, is_only_dumped=is_only_dumped):
            self._report(node, source)

    def _report_factories(
        self, cls: type[Any], node: ast.Call, factories: list[tuple[str, Any]], *, runs_hooks: bool = True
    ) -> None:
        for name, factory in factories:
            sources = self._sources_of_factory(factory)
            if not sources or is_field_silenced(Check.CALL, cls, name):
                continue

            is_exempt = self._search.is_indirect and self._seems_replaced(cls, name, node, runs_hooks=runs_hooks)
            if not is_exempt:
                self._report(node, sources[0], f"{cls.__name__}.{name}")

    def _seems_replaced(self, cls: type[Any], name: str, node: ast.Call, *, runs_hooks: bool) -> bool:
        if ReplacedField(cls, name, self._scope, self._passed).is_replaced_after(node):
            return True

        hooks = hooks_that_set(cls, name) if runs_hooks else []
        return bool(hooks) and not any(map(self._sources_of_factory, hooks))

    def _sources_of_factory(self, factory: Any) -> list[Source]:
        if (source := self._source_of(factory, _CALL_OF_FACTORY)) is not None:
            return [source]
        if not is_a(factory, type):
            calls = self._search.follow(factory, is_result_logged=False)
            return [call.source for call in calls if isinstance(call, _Call)]

        inner = omitted_model_factories(factory, {}) if is_model(factory) else _omitted_factories(factory, 0, {})
        return [source for _, one in inner for source in self._sources_of_factory(one)]


def _omitted_factories(cls: type[Any], positional_count: int, keywords: Fields) -> list[tuple[str, Any]]:
    """Returns the name and the default factory of each field of a record that a call certainly omits."""
    fields: Any
    if keywords is None:
        return []
    if dataclasses.is_dataclass(cls):
        fields = dataclasses.fields(cls)
    elif issubclass(cls, msgspec.Struct):
        fields = msgspec.structs.fields(cls)
    else:
        return []

    positional = getattr(cls, "__match_args__", [one.name for one in fields])
    given = {*positional[:positional_count], *keywords}
    return [
        (one.name, one.default_factory) for one in fields if callable(one.default_factory) and one.name not in given
    ]
