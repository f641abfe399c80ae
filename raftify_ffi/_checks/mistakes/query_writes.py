"""Finds the lines of a query that change the state, which would affect only one node.

It reads only the query's own body, and only follows the declared fields, dicts and lists that lead from `self`.
"""

import ast
import inspect
from collections import Counter
from contextlib import suppress
from typing import Any, Final

from ..._replicated.definition.interface import Interface
from ..._replicated.definition.methods import Query
from ..._replicated.definition.replicated import Replicated, layout_of
from ..._replicated.versions.sources import source_of
from .findings import Check, Finding
from .names import Attributes, Instance, Scope, class_of, is_a
from .silencing import is_line_silenced
from .syntax import children_of, name_bound_by, nodes_in

_CHANGING_METHODS: Final = {
    *("add", "append", "extend", "insert", "setdefault", "update"),
    *("clear", "discard", "pop", "popitem", "remove"),
    *("reverse", "sort"),
}
_ADVICE: Final = (
    "Mark it with @command, or move the change to a command, or change a copy. Then run `raftify_cli verify`, because "
    "the nodes may differ already"
)


def find_query_writes(interface: Interface) -> list[Finding]:
    findings = []
    attributes = Attributes([])
    trees: dict[str, Any] = {}
    for _, cls, _ in interface.owners():
        members = [attributes.of_class(cls, name) for name in dir(cls)]
        for query in (member for member in members if is_a(member, Query)):
            with suppress(Exception):  # it looks at arbitrary objects, which may have no source
                function = inspect.unwrap(query.function)
                file = function.__code__.co_filename
                if function.__module__.partition(".")[0] == __name__.partition(".")[0]:
                    continue
                if file not in trees:
                    trees[file] = source_of(file, function.__globals__)

                tree = trees[file].functions[function.__code__]
                writes = _QueryReader(tree, Scope(function, Instance(cls), attributes), cls).read()
                reported = [node for node in writes if not is_line_silenced(Check.QUERY, file, node)]
                findings += [_finding(f"{file}:{node.lineno}", f"{cls.__name__}.{tree.name}") for node in reported]
    return findings


def _finding(place: str, query: str) -> Finding:
    problem = f"{place}: {query} is a query, but this line changes the state, on one node only and not in the log"
    return Finding(Check.QUERY, place, problem, _ADVICE, "that line")


class _QueryReader(ast.NodeVisitor):
    def __init__(self, tree: ast.FunctionDef, scope: Scope, cls: type[Any]) -> None:
        self._tree = tree
        self._scope = scope
        scope.declare_parameters(tree.args, Instance(cls))

        #: The variables that refer to an object in the state. One that is bound twice may refer to a copy.
        self._stored_names = {[*tree.args.posonlyargs, *tree.args.args][0].arg}
        self._binding_counts = Counter(name for node in nodes_in(tree) if (name := name_bound_by(node)))
        self._writes: list[ast.expr] = []

    def read(self) -> list[ast.expr]:
        self.visit(self._tree)
        return self._writes

    def generic_visit(self, node: ast.AST) -> None:
        for child in children_of(node):
            self.visit(child)

    def _is_stored(self, node: ast.expr) -> bool:
        match node:
            case ast.Name(id=name):
                return name in self._stored_names and self._binding_counts[name] == 1
            case ast.Attribute(value=owner, attr=name):
                return (
                    self._is_stored(owner)
                    and is_a(self._scope.resolve(node), Instance)
                    and not self._is_table(owner, name)
                )
            case ast.Subscript(value=container, slice=index):
                return not isinstance(index, ast.Slice) and self._is_stored_container(container)
            case ast.Call(func=ast.Attribute(value=container, attr="get")):
                return self._is_stored_container(container)
        return False

    def _is_table(self, owner: ast.expr, name: str) -> bool:
        """A table returns copies, which a query may change."""
        cls = class_of(self._scope.resolve(owner))
        return issubclass(cls, Replicated) and name in layout_of(cls).tables

    def _is_stored_container(self, node: ast.expr) -> bool:
        return self._is_stored(node) and class_of(self._scope.resolve(node)) in (dict, list, set)

    def _yields_stored_objects(self, node: ast.expr) -> bool:
        match node:
            case ast.Call(func=ast.Name(id="list" | "sorted" | "reversed"), args=[inner]):
                return self._yields_stored_objects(inner)
            case ast.Call(func=ast.Attribute(value=container, attr="values" | "items")):
                return self._is_stored_container(container)
        return self._is_stored_container(node)

    def visit_Assign(self, node: ast.Assign) -> None:
        self.generic_visit(node)
        for target in node.targets:
            if isinstance(target, ast.Name) and self._is_stored(node.value):
                self._bind(target, self._scope.resolve(node.value))

    def visit_NamedExpr(self, node: ast.NamedExpr) -> None:
        self.visit_Assign(ast.Assign([node.target], node.value))

    def visit_For(self, node: ast.For) -> None:
        if self._yields_stored_objects(node.iter):
            self._bind(node.target, self._scope.element_of(node.iter))
        self.generic_visit(node)

    def _bind(self, target: ast.expr, value: Any) -> None:
        self._scope.assign(target, value)
        self._stored_names.update(name for node in ast.walk(target) if (name := name_bound_by(node)))

    def visit_Attribute(self, node: ast.Attribute) -> None:
        if not isinstance(node.ctx, ast.Load) and self._is_stored(node):
            self._writes.append(node)
        self.generic_visit(node)

    def visit_Subscript(self, node: ast.Subscript) -> None:
        if not isinstance(node.ctx, ast.Load) and self._is_stored_container(node.value):
            self._writes.append(node)
        self.generic_visit(node)

    def visit_Call(self, node: ast.Call) -> None:
        method = node.func
        if (
            isinstance(method, ast.Attribute)
            and method.attr in _CHANGING_METHODS
            and self._is_stored_container(method.value)
        ):
            self._writes.append(node)
        self.generic_visit(node)
