"""The indexes that a datastore declares for one table, and the rules for such a declaration."""

import copy
import typing
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from msgspec import inspect as seen

from ..._tables.byte_table import ByteTable
from ..._tables.index_markers import Index, Unique, quoted, reject_misplaced_index
from ..._tables.typed import Table
from ..._values.types.records import class_of
from ..._values.types.stored_types import RECORD, Member, type_text
from ..state.schema import flattened, members_of
from .index_entries import IndexDefinition, TableIndexes, attach_indexes, indexes_of
from .lookups import TableIndexView
from .row_reader import RowReader
from .sort_keys import ValueCodec, value_codec

_SUPPORTED_TYPES: Final = (
    "str, bytes, int, bool, float, Decimal, UUID, datetime, date, an enum, a Literal or a fixed-length tuple of those, "
    "with or without None"
)


class DeclaredIndexes:
    """Raises `TypeError` unless rows of this type can have these indexes."""

    def __init__(self, where: str, markers: list[Index], row: seen.Type) -> None:
        self._where = where
        self.markers = markers
        records: list[Any] = [one for one in flattened(row) if not isinstance(one, seen.NoneType)]
        members = members_of(row)
        #: Whether the fields of every row are attributes.
        self._has_attributes = not any(isinstance(one, (seen.TypedDictType, seen.NoneType)) for one in flattened(row))

        if len({member.is_array for member in members if member.kind == RECORD}) > 1:
            raise TypeError(
                f"{where} cannot have an index, because only some of its rows are stored as arrays; make the records "
                "of the union tagged Structs"
            )

        #: The name under which each indexed field is stored.
        self._stored_names: dict[str, str] = {}
        self._codecs: dict[str, ValueCodec] = {}
        for number, marker in enumerate(markers):
            if any(marker.fields == other.fields for other in markers[:number]):
                raise TypeError(
                    f"{where} has two indexes on {quoted(marker.fields)}; remove one. Unique is an index too"
                )
            for name in marker.fields:
                stored_name = self._stored_names[name] = _stored_name(f"{where}: {marker!r}", records, name)
                self._codecs[name] = _codec_for(f"{where}: {marker!r}", name, _field_type(members, stored_name))

        #: The stored names of the fields that existing rows may lack. A new default for any other one changes no entry.
        self._optional = {field.encode_name for record in records for field in record.fields if not field.required}
        self._definitions = self._definitions_for(members)

    def _definitions_for(self, row: list[Member]) -> list[IndexDefinition]:
        definitions = []
        for marker in self.markers:
            names = [self._stored_names[name] for name in marker.fields]
            reader = RowReader(row, names, [self._codecs[name] for name in marker.fields])
            places = self._places(row, names)
            definitions.append(IndexDefinition(marker.fields, isinstance(marker, Unique), reader, places))
        return definitions

    def _places(self, row: list[Member], names: list[str]) -> list[Any]:
        return [
            (position if record.is_array else None, field.default if field.name in self._optional else None)
            for record in row
            for position, field in enumerate(record.fields)
            if field.name in names
        ]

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
                return TableIndexView(table, definition, self._has_attributes)

        declared = " or ".join(f"by({quoted(marker.fields)})" for marker in self.markers)
        raise TypeError(
            f"{self._where} has no index on {quoted(fields) or 'no fields'}; use {declared}, or add "
            f"Index({quoted(fields) or '…'}) to its annotation"
        )


def _stored_name(where: str, records: list[Any], name: str) -> str:
    if not records or not all(hasattr(one, "fields") for one in records):
        raise TypeError(f"{where} needs rows with named fields; store a dataclass, a model or another record")

    stored: set[str] = set()
    for record in records:
        names = {field.name: field.encode_name for field in record.fields}
        if name not in names:
            raise TypeError(
                f"{where} names {name}, which is not a field of {class_of(record).__name__}; use one of "
                f"{', '.join(names)}. To index a nested or computed value, store it in a field of its own"
            )
        stored.add(names[name])

    if len(stored) > 1:
        raise TypeError(f"{where} names {name}, which the records of the union store under different names; use one")
    return stored.pop()


def _field_type(records: list[Member], name: str) -> list[Member]:
    """Returns the types that a field has in any of the records."""
    return [member for record in records for field in record.fields if field.name == name for member in field.type]


def _codec_for(where: str, name: str, members: list[Member]) -> ValueCodec:
    try:
        return value_codec(members)
    except TypeError:
        raise TypeError(
            f"{where} names {name}, which is {type_text(members)}; an indexed field must be {_SUPPORTED_TYPES}"
        ) from None


def reject_indexes_in_records(where: str, row: seen.Type) -> None:
    """A marker on the field of a row would be ignored."""
    for record in flattened(row):
        hints: dict[str, Any] = {}
        if hasattr(record, "fields"):
            with suppress(Exception):  # the class may refer to local names, which the codec has resolved
                hints = typing.get_type_hints(class_of(record), include_extras=True)
        for name, hint in hints.items():
            reject_misplaced_index(f"{where}: {class_of(record).__name__}.{name}", hint)
