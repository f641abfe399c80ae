"""Works out which keys may select a handler, if the source restricts them to a few constants."""

import ast
import enum
import typing
from typing import Any, Final

from .names import UNKNOWN, Instance, Scope, is_a
from .syntax import name_bound_by

SCALARS: Final = frozenset((str, bytes, int, float, bool, type(None)))


class HandlerKeys:
    def __init__(self, scope: Scope, nodes: list[ast.AST], passed: dict[str, Any]) -> None:
        """`nodes` lists every node in the function, and `passed` has what is known of its arguments."""
        self._scope = scope
        self._nodes = nodes
        self._passed = passed

    def values_of(self, key: ast.expr) -> list[Any]:
        """The list contains `UNKNOWN` if the key may be anything."""
        values = self._constants(key)
        if not isinstance(key, ast.Name) or UNKNOWN not in values:
            return values

        bindings = [node for node in self._nodes if name_bound_by(node) == key.id]
        return [value for binding in bindings for value in self._bound_by(binding)] or [UNKNOWN]

    def _bound_by(self, binding: ast.AST) -> list[Any]:
        if isinstance(binding, ast.arg):
            passed = self._passed.get(binding.arg, UNKNOWN)
            is_constant = passed is not UNKNOWN and not is_a(passed, Instance)
            return [passed] if is_constant else self._allowed_by(binding.annotation)

        for node in self._nodes:
            match node:
                case ast.Assign(targets=[target], value=value) if target is binding:
                    return self._constants(value)
                case ast.For(target=target, iter=items) | ast.comprehension(target=target, iter=items):
                    if target is binding and isinstance(items, (ast.Tuple, ast.List)):
                        return [constant_of(one, self._scope) for one in items.elts]
        return [UNKNOWN]

    def _allowed_by(self, annotation: ast.expr | None) -> list[Any]:
        """Reads `Literal[…]`, and an alias of it."""
        match annotation:
            case ast.Subscript(value=generic, slice=items) if self._scope.resolve(generic) is typing.Literal:
                options = items.elts if isinstance(items, ast.Tuple) else [items]
                return [constant_of(one, self._scope) for one in options]
            case ast.Name() | ast.Attribute():
                alias = self._scope.resolve(annotation)
                if typing.get_origin(alias) is typing.Literal:
                    return list(typing.get_args(alias))
        return [UNKNOWN]

    def _constants(self, node: ast.expr) -> list[Any]:
        if isinstance(node, ast.IfExp):
            return self._constants(node.body) + self._constants(node.orelse)
        return [constant_of(node, self._scope)]


def constant_of(node: ast.expr, scope: Scope) -> Any:
    """Returns the value of a literal, a constant in capitals, or a member of an enum."""
    match node:
        case ast.Constant(value=value):
            return value
        case ast.UnaryOp(op=ast.USub(), operand=ast.Constant(value=int(number))):
            return -number
        case ast.Attribute(value=owner, attr=name) if is_a(cls := scope.resolve(owner), enum.EnumMeta):
            return cls.__members__.get(name, UNKNOWN)
        case ast.Name(id=name) | ast.Attribute(attr=name) if name.isupper():
            value = scope.resolve(node)
            return value if type(value) in SCALARS or is_a(value, enum.Enum) else UNKNOWN
    return UNKNOWN
