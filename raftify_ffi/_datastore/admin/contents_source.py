"""Presents a datastore's contents to admins."""

from collections.abc import Iterator
from typing import Any, NamedTuple, Protocol

from msgspec import msgpack

from ..._classes.admin_calls import FieldInfo, IndexInfo, ListedKind, ScanIndex
from ..._classes.definition.interface import Interface
from ..._classes.definition.signature import wrong_call
from ..._machine.admin_source import MAX_FIELD_BYTES, StoredTable, field_too_large
from ..._tables.index_markers import quoted
from ..._tables.typed import Table
from ..._values.types.stored_types import NONE, Member
from ..indexes.bounds import Bounds, intersection, scan_ranges
from ..indexes.index_entries import IndexEntries, TableIndexes
from ..indexes.sort_keys import ENCODED_NONE, ValueCodec, scalars_of
from ..releases.merging import as_recorded
from ..releases.retired import with_class_names
from ..rows.row_type import RowType
from ..state.schema import Schema, own_schema
from .schema_check import InvalidValue, ValueCheck


class _Binding(Protocol):
    """A `Binding`, or the `FrozenState` of a query."""

    schema: Schema

    def table(self, name: str) -> Table[Any, Any]: ...

    def encoded_fields(self) -> dict[str, bytes]: ...


class DatastoreSource:
    """It includes what this release has added, and will record in its first entry as the leader."""

    kind: ListedKind = "datastore"

    def __init__(self, interface: Interface, binding: _Binding) -> None:
        self._interface = interface
        self._binding = binding
        self.retired: list[str] = sorted(interface.cls.__raftify_retired__)
        self._fields = {field.name: field for field in as_recorded(binding.schema).fields}
        self.is_table = {name: field.is_table for name, field in self._fields.items()}

    def describe(self, name: str) -> FieldInfo:
        (field,) = with_class_names([self._fields[name]], own_schema(self._interface.cls).schema.fields)
        if not field.is_table:
            return FieldInfo(name, field.type, False, size=len(self._binding.encoded_fields()[name]))

        rows = self._binding.table(name)._data
        indexes = [
            IndexInfo(list(fields), index.types, index.entries.definition.is_unique)
            for fields, index in self._indexes(name).items()
        ]
        return FieldInfo(name, field.type, True, len(rows), int(rows.size), indexes)

    def table(self, name: str) -> StoredTable:
        rows = self._binding.table(name)._data
        return StoredTable(rows, indexes=self._indexes(name))

    def _indexes(self, name: str) -> dict[tuple[str, ...], _Index]:
        table = self._binding.table(name)
        rows, declared = table._data, table.declared
        if not (isinstance(declared, RowType) and declared.indexes and isinstance(rows.observer, TableIndexes)):
            return {}

        return {
            declared.indexes.stored_names(fields): _Index(entries, [declared.indexes.type_of(one) for one in fields])
            for fields, entries in rows.observer.by_fields.items()
        }

    def value(self, name: str) -> bytes:
        data = self._binding.encoded_fields()[name]
        if len(data) > MAX_FIELD_BYTES:
            raise field_too_large(f"{self._interface.name}.{name}")
        return data


class _Index(NamedTuple):
    entries: IndexEntries
    #: The types of its fields in this release, which alone the index can order.
    types: list[list[Member]]

    @property
    def failure(self) -> str | None:
        failures = self.entries.failures
        return str(failures[min(failures)]) if failures else None

    def scan(self, where: str, call: ScanIndex, low: bytes, high: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        start, stop, prefix = (self._scalars(where, bound) for bound in (call.start, call.stop, call.prefix))
        bounds = Bounds(start, stop, self._text_prefix(where, call) if call.is_text_prefix else b"".join(prefix))
        if bounds.key_with_other_time(self.entries) is not None:
            raise wrong_call(
                f"a bound cannot be compared with some rows of {where}, because only one of their times has a time "
                "zone; write the bound as those rows have it"
            )

        within = intersection(bounds.span(), (low, high))
        if call.after:
            last = b"".join([*self._scalars(where, call.after[:-1]), call.after[-1]])
            within = intersection(within, (b"", last) if call.reverse else (last + b"\0", None))
        return scan_ranges(self.entries, bounds.comparable(within), call.reverse)

    def _text_prefix(self, where: str, call: ScanIndex) -> bytes:
        encode_prefix = self.entries.definition.reader.codecs[0].encode_prefix
        if encode_prefix is None or len(call.prefix) != 1:
            raise wrong_call(f"a text prefix needs an index of {where} whose first field is a str or bytes")
        return encode_prefix(msgpack.decode(call.prefix[0]))

    def _scalars(self, where: str, values: tuple[bytes, ...]) -> list[bytes]:
        fields, reader = self.entries.definition.fields, self.entries.definition.reader
        if len(values) > len(fields):
            raise wrong_call(f"a bound has {len(values)} values, but the index of {where} has only {quoted(fields)}")

        scalars = []
        for name, members, codec, value in zip(fields, self.types, reader.codecs, values):
            try:
                stored = msgpack.decode(ValueCheck(f"a bound for {name}", _with_none(members)).checked(value))
            except InvalidValue as error:
                raise wrong_call(str(error)) from None
            scalars += scalars_of(codec, stored, _encode_stored)
        return scalars


def _encode_stored(codec: ValueCodec, value: Any) -> bytes:
    return ENCODED_NONE if value is None else codec.encode_stored(value)


def _with_none(members: list[Member]) -> list[Member]:
    """An index has None for a row that is None or lacks the field."""
    return members if Member(NONE) in members else [*members, Member(NONE)]
