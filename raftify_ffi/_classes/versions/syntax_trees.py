"""Finds the syntax trees of loaded functions."""

import ast
import functools
import linecache
import os
import types
import typing
import warnings
from typing import Any, Final

from ..._util.package_files import IS_FROZEN

#: Several steps of a start read the same files in turn, so each of them would parse all files again if these did not fit.
_MAX_FILES_DURING_START: Final = 512
_MAX_KEPT_FILES: Final = 32


class Source(typing.NamedTuple):
    #: The syntax of each function, by its compiled code. Code that was loaded from an earlier state of the file is absent.
    functions: dict[types.CodeType, ast.FunctionDef | ast.Lambda]
    #: For each top-level name, the assigned expression, or the level, module and name of its import. The attributes
    #: of classes have names such as `Fees.flat`.
    definitions: dict[str, ast.expr | tuple[int, str, str]]
    #: The annotations in the bodies of classes, by the names of the class and the attribute.
    annotations: dict[tuple[str, str], list[ast.expr]]


def source_of(file: str, names: dict[str, Any]) -> Source | None:
    """Raises `RecursionError` for a file that is nested too deeply. The stored hashes of its commands depend on that."""
    if IS_FROZEN and not os.path.isabs(file):  # the result would depend on the working directory
        return None
    linecache.checkcache(file)
    # linecache needs the globals only for their loader, and Python 3.15 warns if they have none.
    has_loader = names.get("__loader__") or getattr(names.get("__spec__"), "loader", None)
    text = "".join(linecache.getlines(file, names if has_loader else None)) if file else ""
    return _parsed(text) if text else None


def release_sources() -> None:
    """Frees the trees of a large application after a start. A few stay for the process's next node."""
    if _parsed.cache_info().currsize > _MAX_KEPT_FILES:
        _parsed.cache_clear()


@functools.lru_cache(maxsize=_MAX_FILES_DURING_START)
def _parsed(text: str) -> Source | None:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # the import has shown them
            module = ast.parse(text)
            codes = [compile(module, "", "exec", dont_inherit=True)]
    except SyntaxError, ValueError:
        return None
    trees: dict[tuple[str, int], Any] = {}
    annotations: dict[tuple[str, str], list[ast.expr]] = {}
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef):
            trees[node.name, min([node.lineno, *(one.lineno for one in node.decorator_list)])] = node
        elif isinstance(node, ast.Lambda):
            trees["<lambda>", node.lineno] = None if ("<lambda>", node.lineno) in trees else node
        elif isinstance(node, ast.ClassDef):
            for one in node.body:
                if isinstance(one, ast.AnnAssign) and isinstance(one.target, ast.Name):
                    annotations.setdefault((node.name, one.target.id), []).append(one.annotation)
    for code in codes:  # it grows meanwhile
        codes += [one for one in code.co_consts if isinstance(one, types.CodeType)]
    functions = {code: trees.get((code.co_name, code.co_firstlineno)) for code in codes}
    known = {code: tree for code, tree in functions.items() if tree is not None}
    return Source(known, _definitions(module.body), annotations)


def _definitions(body: list[ast.stmt]) -> dict[str, Any]:
    definitions: dict[str, Any] = {}
    for statement in body:
        if isinstance(statement, ast.ImportFrom):
            origin = statement.level, statement.module or ""
            definitions |= {one.asname or one.name: (*origin, one.name) for one in statement.names}
        elif isinstance(statement, (ast.Assign, ast.AnnAssign)) and statement.value is not None:
            targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
            names = (one.id for target in targets for one in ast.walk(target) if isinstance(one, ast.Name))
            definitions |= dict.fromkeys(names, statement.value)
        elif isinstance(statement, ast.ClassDef):
            definitions |= {f"{statement.name}.{name}": one for name, one in _definitions(statement.body).items()}
    return definitions


def syntax_of(function: types.FunctionType) -> ast.FunctionDef | ast.Lambda | None:
    source = source_of(function.__code__.co_filename, function.__globals__)
    return None if source is None else source.functions.get(function.__code__)
