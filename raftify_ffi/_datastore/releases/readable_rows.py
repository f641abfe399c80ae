"""Finds out for `rehearse` whether a release decodes every stored value."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from ..._apply.replies import text_of
from ..._classes.definition.layout import Layout
from ..._machine.deployment import Deployment

_MAX_LISTED_ROWS: Final = 5


def decode_all(layout: Layout, state: Any, found: Deployment) -> None:
    """Adds the number of rows to `found`, and the values that cannot be decoded."""
    found.rows = sum(len(getattr(state, name)) for name in layout.tables)
    for text in _decoding_errors(layout, state):
        found.unreadable += 1
        if found.unreadable <= _MAX_LISTED_ROWS:
            found.unreadable_examples.append(text)


def _decoding_errors(layout: Layout, state: Any) -> Iterator[str]:
    for name in layout.fields:
        where = f"{type(state).__name__}.{name}"
        if name not in layout.tables:
            if error := _error_of(getattr, state, name):
                yield f"{where}: {error}"
            continue

        table = getattr(state, name)
        for key, data in table.entries():
            if error := _error_of(table.label, key):
                yield f"a key of {where}: {error}"
            elif error := _error_of(table.declared.decode, data):
                yield f"{where}{table.label(key)}: {error}"


def _error_of(decode: Callable[..., Any], *arguments: Any) -> str:
    try:
        decode(*arguments)
    except Exception as error:  # `__post_init__` may raise anything
        return text_of(error)
    return ""
