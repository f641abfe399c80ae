"""The indexes that a datastore declares for one table, and the rules for such a declaration."""

import copy
from collections.abc import Iterator
from typing import Any

from msgspec import inspect as seen

from ..._tables.byte_table import ByteTable
from ..._tables.index_markers import Index, Unique, quoted, reject_misplaced_index
from ..._tables.typed import Table
from ..._values.types.record_hints import record_hints
from ..._values.types.records import class_of
from ..._values.types.stored_types import Member
from ..._values.types.type_info import all_types, flattened
from ..state.schema import members_of
from .held_rows import getter_for
from .index_entries import IndexDefinition, TableIndexes, attach_indexes, indexes_of
from .indexed_field import IndexedField, indexed_field
from .lookups import TableIndexView
from .row_reader import RowReader


class DeclaredIndexes:
    """Raises `TypeError` unless rows of this type can have these indexes."""

    def __init__(self, where: str, markers: list[Index], row: seen.Type) -> None:
        self._where = where
        self.markers = markers
        members = members_of(row)
        self._fields: dict[str, IndexedField] = {}
        for number, marker in enumerate(markers):
            if any(marker.fields == other.fields for other in markers[:number]):
                raise TypeError(
                    f"{where} has two indexes on {quoted(marker.fields)}; remove one. Unique is an index too"
                )
            for name in marker.fields:
                self._fields[name] = indexed_field(f"{where}: {marker!r}", row, name)

        has_attributes = not any(isinstance(one, (seen.TypedDictType, seen.NoneType)) for one in flattened(row))
        self._getters = {
            marker.fields: [getter_for(self._fields[name].path, has_attributes) for name in marker.fields]
            for marker in markers
        }
        self._enum_members = {
            marker.fields: [self._fields[name].enum_members for name in marker.fields] for marker in markers
        }
        self._definitions = self._definitions_for(members)

    def type_of(self, name: str) -> list[Member]:
        """Returns the types that an indexed field has in this release."""
        return self._fields[name].type

    def stored_names(self, fields: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(".".join(self._fields[name].stored_path) for name in fields)

    def _definitions_for(self, row: list[Member]) -> list[IndexDefinition]:
        definitions = []
        for marker in self.markers:
            fields = [self._fields[name] for name in marker.fields]
            reader = RowReader(row, [one.stored_path for one in fields], [one.codec for one in fields])
            places = [list(one.places_in(row)) for one in fields]
            definitions.append(IndexDefinition(marker.fields, isinstance(marker, Unique), reader, places))
        return definitions

    def for_stored(self, row: list[Member]) -> DeclaredIndexes:
        """Returns the indexes for rows that have this type in the merged schema, with its recorded defaults."""
        other = copy.copy(self)
        other._definitions = self._definitions_for(row)
        return other

    def attach(self, rows: ByteTable) -> Iterator[None]:
        """Builds the indexes of these rows in short steps, unless they exist."""
        return attach_indexes(rows, self._definitions)

    def of(self, rows: ByteTable) -> TableIndexes:
        return indexes_of(rows, self._definitions)

    def view(self, table: Table[Any, Any], fields: tuple[str, ...]) -> TableIndexView:
        for definition in self._definitions:
            if definition.fields == fields:
                return TableIndexView(table, definition, self._getters[fields], self._enum_members[fields])

        declared = " or ".join(f"by({quoted(marker.fields)})" for marker in self.markers)
        raise TypeError(
            f"{self._where} has no index on {quoted(fields) or 'no fields'}; use {declared}, or add "
            f"Index({quoted(fields) or '…'}) to its annotation"
        )


def reject_indexes_in_records(where: str, row: seen.Type) -> None:
    """A marker on the field of a row would be ignored."""
    for record in all_types(row):
        if hasattr(record, "fields"):
            for name, hint in record_hints(record.cls).types.items():
                reject_misplaced_index(f"{where}: {class_of(record).__name__}.{name}", hint)
