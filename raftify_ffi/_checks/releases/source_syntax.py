"""Digests the statements of one file (S29, changed code).

A digest covers the syntax tree, without layout, comments and docstrings. Nodes store digests, so a change
to their computation would look like an edit. They are the same on every Python, except that an import has
the further field `is_lazy` from Python 3.15 on.
"""

import ast
import copy
import hashlib
import itertools
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from ..._util.imported_files import checksum_of
from .source_digests import IMPORTS, ModuleDigests

_FILE_NAME: Final = "<source digests>"
_IGNORED_FIELDS: Final = frozenset({"ctx", "kind", "type_comment"})
#: The statements whose blocks are digested statement by statement, and the fields with those blocks.
_COMPOUND: Final = (ast.ClassDef, ast.If, ast.Try, ast.ExceptHandler)
_BLOCKS: Final = ("body", "handlers", "orelse", "finalbody")
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)
_MAIN_BLOCK: Final = "if __name__ …"
_LAZY_FIELD: Final = "is_lazy"


def digest_of(texts: Iterable[str]) -> str:
    return hashlib.sha256("\n".join(texts).encode("utf-8", "backslashreplace")).hexdigest()[:12]


def digest_module(data: bytes) -> ModuleDigests:
    checksum = checksum_of(data)
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", module=_FILE_NAME)  # the import shows them
            tree = ast.parse(data, _FILE_NAME)
    except SyntaxError, ValueError:  # an extension module, or one for another Python
        return ModuleDigests(checksum, checksum=checksum, without_query_imports=checksum)

    digester = _Digester()
    digester.add_block(tree.body, "")
    return digester.result(checksum)


class _Digester:
    def __init__(self) -> None:
        self._in_order: list[str] = []
        self._by_name: dict[str, list[str]] = {}
        self._queries: list[str] = []
        self._query_decorators = {"query"}
        self._imports: set[str] = set()
        self._exports: list[str] = []
        #: The name that each top-level import binds, by its digest.
        self._bound_names: dict[str, str] = {}
        self._tokens_outside_queries: set[str] = set()
        #: Maps the digest of a statement that contains an import to the one that older Pythons compute.
        self._before_python_3_15: dict[str, str] = {}

    def result(self, checksum: str) -> ModuleDigests:
        digests = self._combined(lambda digest: digest)
        older = None
        if self._before_python_3_15:
            older = self._combined(lambda digest: self._before_python_3_15.get(digest, digest))

        imports = tuple(sorted(self._imports))
        exports = tuple(self._exports)
        return replace(digests, checksum=checksum, imports=imports, exports=exports, before_python_3_15=older)

    def _combined(self, convert: Callable[[str], str]) -> ModuleDigests:
        """Combines the digests of the statements, after converting each."""
        in_order = [convert(one) for one in self._in_order]
        query_imports = {convert(digest) for digest, name in self._bound_names.items() if not self._is_needed(name)}
        return ModuleDigests(
            digest=digest_of(in_order),
            statements={name: digest_of(map(convert, digests))[:8] for name, digests in self._by_name.items()},
            queries=tuple(self._queries),
            query_imports=tuple(sorted(query_imports)),
            without_query_imports=digest_of(one for one in in_order if one not in query_imports),
        )

    def _is_needed(self, imported: str) -> bool:
        """Returns whether an imported name may matter to anything but a query."""
        may_hide_another = imported == "*" or imported in self._by_name
        return may_hide_another or f"${imported}" in self._tokens_outside_queries

    def add_block(self, block: list[Any], prefix: str) -> None:
        """`prefix` names the enclosing classes, as in `Hotel.`."""
        for statement in block:
            if _does_nothing(statement):
                continue
            name = prefix + _name_of(statement)
            if isinstance(statement, _COMPOUND) and name != _MAIN_BLOCK:
                self._add_compound(statement, name, prefix)
            elif name == IMPORTS:
                self._add_import(statement)
            elif prefix and self._is_query(statement) and name not in self._by_name:
                self._queries.append(name)
                self._add(name, statement)
            else:
                self._in_order.append(self._add(name, statement))

    def _add_import(self, statement: ast.Import | ast.ImportFrom) -> None:
        for alias in statement.names:
            single = copy.copy(statement)
            single.names = [alias]
            digest = self._add(IMPORTS, single)
            self._in_order.append(digest)
            self._bound_names[digest] = alias.asname or alias.name.partition(".")[0]

    def _add_compound(self, statement: ast.AST, name: str, prefix: str) -> None:
        header = [value for field, value in ast.iter_fields(statement) if value and field not in _BLOCKS]
        self._in_order.append(self._add(name, [type(statement).__name__, *header]))

        if isinstance(statement, ast.ClassDef):
            prefix = f"{name}."
        for field in _BLOCKS:
            self.add_block(getattr(statement, field, []), prefix)
            self._in_order.append(f"end of {field}")

    def _add(self, name: str, tree: Any) -> str:
        tokens = self._tokens(tree)
        if name not in self._queries:
            self._tokens_outside_queries.update(tokens)

        digest = digest_of(tokens)
        if _LAZY_FIELD in tokens:
            self._before_python_3_15[digest] = digest_of(self._tokens(tree, omits_lazy_fields=True))

        self._by_name.setdefault(name, []).append(digest)
        if name.startswith("__all__") and isinstance(tree, ast.AST):
            constants = (node.value for node in ast.walk(tree) if isinstance(node, ast.Constant))
            self._exports += [one for one in constants if isinstance(one, str) and one.isidentifier()]
        return digest

    def _is_query(self, statement: ast.AST) -> bool:
        if not isinstance(statement, _FUNCTIONS):
            return False
        decorators = {_dotted(one).rpartition(".")[2] for one in statement.decorator_list}
        return bool(decorators & self._query_decorators)

    def _tokens(self, tree: Any, *, omits_lazy_fields: bool = False) -> list[str]:
        """Flattens a tree, and records its imports. A long expression is too deep for recursion.

        An import that is lazy always keeps its field.
        """
        tokens = []
        pending = [tree]
        for node in pending:  # it grows meanwhile
            kind = type(node)
            if kind is ast.Name:
                tokens.append(f"${node.id}")
            elif kind is ast.Constant:
                tokens.append(hex(node.value) if type(node.value) is int else ascii(node.value))
            elif kind is list:
                items = [item for item in node if not _does_nothing(item)]
                tokens.append(f"[{len(items)}")
                pending += items
            elif kind is ast.JoinedStr:
                tokens.append("f-string")
                pending.append(_string_parts(node.values))
            elif kind is ast.FormattedValue:
                tokens.append(f"!{node.conversion}")
                pending += [node.value, _string_parts([node.format_spec] if node.format_spec else [])]
            elif kind is ast.Delete:
                tokens.append("del")
                pending.append(_without_parentheses(node.targets))
            elif isinstance(node, ast.AST):
                if kind is ast.Import or kind is ast.ImportFrom:
                    self._record_import(node)
                tokens.append(kind.__name__)
                for field in node._fields:
                    value = getattr(node, field, None)
                    if omits_lazy_fields and field == _LAZY_FIELD and not value:
                        continue
                    # The fields that a newer Python adds are empty for older syntax.
                    if value is not None and value != [] and field not in _IGNORED_FIELDS:
                        tokens.append(field)
                        pending.append(value)
            else:
                tokens.append(f"={node}")
        return tokens

    def _record_import(self, node: Any) -> None:
        origin = ""
        if isinstance(node, ast.ImportFrom):
            origin = "." * node.level + (f"{node.module}." if node.module else "")
        for alias in node.names:
            self._imports.add(origin + alias.name)
            if alias.name == "query" and alias.asname:
                self._query_decorators.add(alias.asname)


def _does_nothing(node: Any) -> bool:
    return type(node) is ast.Pass or (type(node) is ast.Expr and type(node.value) is ast.Constant)


def _string_parts(values: list[Any]) -> list[Any]:
    """Python versions differ in how they nest and split the literal text of an f-string."""
    flat: list[Any] = []
    for value in values:
        flat += value.values if isinstance(value, ast.JoinedStr) else [value]

    parts: list[Any] = []
    for kind, group in itertools.groupby(flat, type):
        if kind is not ast.Constant:
            parts += group
        elif text := "".join(one.value for one in group):
            parts.append(ast.Constant(text))
    return parts


def _without_parentheses(targets: list[ast.expr]) -> list[ast.expr]:
    """Formatters turn a long `del a, b` into `del (a, b)`."""
    groups = (one.elts if isinstance(one, ast.Tuple) else [one] for one in targets)
    return [target for group in groups for target in group]


def _name_of(statement: ast.AST) -> str:
    """Names a statement for messages. The name quotes no literal, which might be a secret."""
    match statement:
        case ast.FunctionDef(name="_", decorator_list=[decorator, *_]):
            return f"@{_dotted(decorator)}"
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return statement.name
        case ast.Import() | ast.ImportFrom():
            return IMPORTS
        case ast.Assign():
            return _dotted(statement.targets[0])
        case ast.AnnAssign() | ast.AugAssign():
            return _dotted(statement.target)
        case ast.Expr(value=ast.Call()):
            return f"{_dotted(statement.value)}(…)"
        case ast.If():
            return f"if {_first_variable(statement.test)}…"
        case ast.Try() | ast.ExceptHandler():
            return "try …"
    kind = type(statement).__name__
    keyword = {"Delete": "del", "TypeAlias": "type", "TryStar": "try"}.get(kind, kind.lower())
    return f"{keyword} {_first_variable(statement)}…"


def _first_variable(tree: ast.AST) -> str:
    return next((f"{node.id} " for node in ast.walk(tree) if isinstance(node, ast.Name)), "")


def _dotted(node: ast.AST) -> str:
    match node:
        case ast.Name():
            return node.id
        case ast.Attribute():
            return f"{_dotted(node.value)}.{node.attr}"
        case ast.Call():
            return _dotted(node.func)
        case ast.Subscript() | ast.Starred():
            return _dotted(node.value)
        case ast.Tuple() | ast.List():
            return ", ".join(map(_dotted, node.elts))
    return "…"
