"""Finds out whether a release decodes every stored value, for `rehearse` and before a migration."""

from collections.abc import Callable, Iterator
from typing import Any, Final, cast

from ..._apply.replies import text_of
from ..._classes.definition.layout import Layout
from ..._errors import Refused
from ..._machine.deployment import Deployment
from ..._tables.field import pieces
from ..._values.stepwise import Steps
from ..rows.row_type import RowType
from ..state.binding import Binding

_MAX_LISTED_ROWS: Final = 5


def decode_all(layout: Layout, state: Any, found: Deployment) -> None:
    """Adds the number of rows to `found`, and the values that cannot be decoded."""
    found.rows = sum(len(getattr(state, name)) for name in layout.tables)
    for text in _decoding_errors(layout, state):
        found.unreadable += 1
        if found.unreadable <= _MAX_LISTED_ROWS:
            found.unreadable_examples.append(text)


def first_unknown_value(binding: Binding, names: list[str]) -> Steps:
    """Returns the first row or field with these stored names that has a value which its type lacks, or `""`.

    It runs no code of the application, so all nodes find the same one.
    """
    fields = binding.encoded_fields()
    for name in names:
        field = binding.field_types.get(name)
        if field is not None and _is_refused(field.completed, fields[name]):
            return field.where
        if name not in binding.contents.tables:
            continue

        table = binding.table(name)
        declared = cast(RowType, table.declared)
        for piece in pieces(table.steps()):
            for key, row in piece.items():
                if _is_refused(declared.key.decode, key) or _is_refused(declared.completed, row):
                    return declared.where + table.label(key)
            yield
    return ""


def _is_refused(read: Callable[[bytes], Any], data: bytes) -> bool:
    try:
        read(data)
    except Refused:
        return True
    return False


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
