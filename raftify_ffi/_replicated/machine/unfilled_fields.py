"""Warns about queries that may read a field which a pending activation will fill in.

Until then such a field has its default, so a new index answers "none" for data that exists. The query is still answered,
because only the application knows whether that default is right.
"""

import ast
import types
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

from ..definition.description import part_queries_of, queries_of
from ..definition.interface import Interface
from ..definition.replicated import layout_of
from ..definition.signature import Signature
from ..versions.sources import syntax_of
from .field_access import mentioned_functions, mentioned_names


class _FieldUses:
    """How the source of some methods, and of their helpers, uses the fields of `self` and of its parts."""

    def __init__(self, methods: Iterable[Callable[..., Any]], interface: Interface) -> None:
        self._parts = {name for _, _, layout in interface.owners() for name in layout.parts}
        self.used: set[str] = set()
        self.assigned: set[str] = set()
        self.looped_over: set[str] = set()
        #: The fields in an expression such as `self.total or …`.
        self.with_alternative: set[str] = set()

        classes = [cls for _, cls, _ in interface.owners()]
        for method in methods:
            for function in mentioned_functions(method, classes):
                with suppress(RecursionError):  # its file is nested too deeply
                    self._read(function)

    def _read(self, function: types.FunctionType) -> None:
        tree = syntax_of(function)
        receiver = function.__code__.co_varnames[:1]
        for node in () if tree is None else ast.walk(tree):
            match node:
                case ast.Attribute(value=owner, attr=name) if self._is_state(owner, receiver):
                    self.used.add(name)
                    if isinstance(node.ctx, ast.Store):
                        self.assigned.add(name)
                case ast.For(iter=items) | ast.comprehension(iter=items):
                    attributes = [one for one in ast.walk(items) if isinstance(one, ast.Attribute)]
                    self.looped_over.update(one.attr for one in attributes if self._is_state(one.value, receiver))
                case ast.BoolOp(op=ast.Or(), values=[ast.Attribute(attr=name), *_]):
                    self.with_alternative.add(name)

    def _is_state(self, node: ast.expr, receiver: tuple[str, ...]) -> bool:
        match node:
            case ast.Name(id=name):
                return name in receiver
            case ast.Attribute(attr=name) | ast.Subscript(value=ast.Attribute(attr=name)):
                return name in self._parts
        return False


class UnfilledFields:
    """The fields that one version lacks, and that the `on_activation` methods of later ones may change."""

    def __init__(self, interface: Interface) -> None:
        self._interface = interface
        self._classes = [cls for _, cls, _ in interface.owners()]
        #: Caches `warning` by the declared signature.
        self._warnings: dict[Signature, str] = {}

        hooks = _FieldUses(self._pending_hooks(), interface)
        #: The name of each of these fields, after the version that adds it.
        self.fields: set[tuple[int, str]] = set()
        for layout in map(layout_of, self._classes):
            for name, marker in layout.marked.items():
                is_immutable = name in layout.fields and layout.fields[name].fixed
                if marker.version > interface.version and name in (hooks.assigned if is_immutable else hooks.used):
                    self.fields.add((marker.version, name))

        #: The fields from which the activation computes them.
        existing = {field.attribute for field in interface.fields.values()}
        self._sources = (hooks.looped_over & existing) - {name for _, name in self.fields}

    def _pending_hooks(self) -> Iterator[Callable[..., Any]]:
        for _, _, layout in self._interface.owners():
            for version, hooks in layout.hooks.items():
                if version > self._interface.version:
                    yield from hooks

    def warnings(self) -> Iterator[str]:
        """Describes each query whose source reaches one of these fields."""
        if self.fields:
            queries = queries_of(self._interface) | part_queries_of(self._interface)
            yield from filter(None, map(self.warning, queries.values()))

    def warning(self, query: Signature) -> str:
        """Returns an empty string if the query reads none of these fields, uses `self.raft.version` or has a fallback."""
        declared = query.declared
        if declared not in self._warnings:
            self._warnings[declared] = self._describe(declared)
        return self._warnings[declared]

    def _describe(self, query: Signature) -> str:
        if {"raft", "version"} <= mentioned_names(query.function, self._classes):
            return ""

        uses = _FieldUses([query.function], self._interface)
        fields = [(version, name) for version, name in self.fields if name in uses.used - uses.with_alternative]
        scans_old_data = not self._sources.isdisjoint(uses.looped_over)
        if not fields or scans_old_data:
            return ""

        version, name = max(fields)
        return (
            f"`{query.where}` reads `{name}`, which is not filled in until version {version} is active; "
            f"write `@query(since={version})`, unless the query is right with that field's default"
        )


def unfilled_fields(interface: Interface) -> UnfilledFields | None:
    """Returns None if no query gets a warning, so that queries pay nothing. Otherwise it has read their source already."""
    found = UnfilledFields(interface)
    return found if list(found.warnings()) else None
