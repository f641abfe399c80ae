"""Reads the comments `# raftify: ignore[name]`, which turn off a warning for one line or field."""

import ast
import functools
import inspect
import linecache
from contextlib import suppress
from typing import Any

from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Check
from ..._util.ignore_comments import IGNORE_COMMENT, has_ignore_comment


def are_lines_silenced(check: Check, file: str, first: int, last: int) -> bool:
    """The comment may be on any of these lines."""
    return has_ignore_comment(check.value, linecache.getlines(file)[first - 1 : last])


def is_field_silenced(check: Check, cls: type[Any], name: str) -> bool:
    """The comment may be on the field's declaration in the class or in any of its bases."""
    return any(has_ignore_comment(check.value, _declaration(base, name)) for base in cls.__mro__)


def is_state_field_silenced(check: Check, interface: Interface, name: str) -> bool:
    """`name` is a field's name within the state, such as `shops.orders`."""
    field = interface.fields.get(name)
    if field is None:
        return False
    return is_field_silenced(check, field.above[-1].cls if field.above else interface.cls, field.attribute)


def _declaration(cls: type[Any], name: str) -> list[str]:
    with suppress(Exception):  # the class may have no source
        # `inspect.getsource` would parse the whole file at each call.
        lines = linecache.getlines(inspect.getfile(cls))
        text = "".join(lines)
        if IGNORE_COMMENT.search(text):
            spans = _declarations_in(text).get((cls.__name__, name), [])
            return [line for span in spans for line in lines[span]]
    return []


@functools.lru_cache(maxsize=8)
def _declarations_in(text: str) -> dict[tuple[str, str], list[slice]]:
    """Returns the lines that declare each field in a file, by the names of its class and of the field."""
    spans: dict[tuple[str, str], list[slice]] = {}
    for definition in ast.walk(ast.parse(text)):
        if not isinstance(definition, ast.ClassDef):
            continue
        for statement in definition.body:
            if isinstance(statement, ast.AnnAssign):
                key = definition.name, ast.unparse(statement.target)
                spans.setdefault(key, []).append(slice(statement.lineno - 1, statement.end_lineno))
    return spans
