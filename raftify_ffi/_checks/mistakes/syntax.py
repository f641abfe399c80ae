"""Helpers for syntax trees."""

import ast
from typing import Any, Final

#: These fields hold no statement or expression.
_PLAIN_FIELDS: Final = ("ctx", "op", "ops", "id", "attr", "arg", "name", "kind", "conversion", "type_comment")
_CHILD_FIELDS: Final[dict[type, tuple[str, ...]]] = {ast.Constant: ()}


def children_of(node: ast.AST) -> list[Any]:
    """Like `ast.iter_child_nodes`, without operators. Every start of a node pays for this, and it is much faster."""
    cls = type(node)
    if cls not in _CHILD_FIELDS:
        _CHILD_FIELDS[cls] = tuple(name for name in cls._fields if name not in _PLAIN_FIELDS)

    children = []
    for name in _CHILD_FIELDS[cls]:
        value = getattr(node, name, None)
        if type(value) is list:
            children += [item for item in value if isinstance(item, ast.AST)]
        elif isinstance(value, ast.AST):
            children.append(value)
    return children


def nodes_in(tree: ast.AST) -> list[ast.AST]:
    """Returns a node and all of its descendants."""
    nodes = [tree]
    for node in nodes:  # it grows meanwhile
        nodes += children_of(node)
    return nodes


def variable_name(node: ast.AST) -> str:
    """Returns a name such as `start` or `self.start`, or "" for any other expression."""
    match node:
        case ast.Name(id=name):
            return name
        case ast.Attribute(value=ast.Name(id="self"), attr=name):
            return f"self.{name}"
    return ""


def is_variable(node: ast.AST, name: str) -> bool:
    return isinstance(node, ast.Name) and node.id == name


def name_bound_by(node: ast.AST) -> str | None:
    if isinstance(node, ast.arg):
        return node.arg
    return node.id if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) else None
