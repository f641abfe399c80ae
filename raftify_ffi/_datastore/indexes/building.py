"""Gives the tables of a node's `Contents` the indexes that its class declares (S54, datastores)."""

from collections.abc import Iterator
from typing import cast

from ..._classes.definition.layout import Layout
from ..._tables.byte_table import ByteTable
from ..releases.compatibility import Compatibility
from ..rows.row_type import RowType
from ..state.contents import Contents
from .index_entries import TableIndexes
from .unique import describe_duplicates


def build_indexes(contents: Contents, layout: Layout, compatibility: Compatibility) -> Iterator[None]:
    """Works in short steps, between which the contents must not change."""
    conflicts = compatibility.unusable_fields(is_starting=False)
    tables = _tables_of(layout)
    for field in compatibility.schema.fields:
        own = tables.get(field.name)
        if own is None or field.name in conflicts or field.name not in contents.tables:
            continue
        if (indexes := own.for_stored(field.type[0].items[1]).indexes) is not None:
            yield from indexes.attach(contents.tables[field.name])


def _tables_of(layout: Layout) -> dict[str, RowType]:
    """Returns them by their stored names."""
    return {layout.stored_names[name]: cast(RowType, table) for name, table in layout.tables.items()}


def attach_now(rows: ByteTable, declared: RowType) -> None:
    """Builds the indexes of one table in a single step, unless they exist."""
    if declared.indexes is not None:
        for _ in declared.indexes.attach(rows):
            pass


def duplicates_notice(contents: Contents, layout: Layout) -> str:
    """Returns the text for the node's status, or `""` if no unique index has duplicates."""
    found: list[str] = []
    for name, rows in contents.tables.items():
        if isinstance(rows.observer, TableIndexes):
            found += describe_duplicates(_tables_of(layout)[name].where, rows.observer)
    return ". Also, ".join(found)
