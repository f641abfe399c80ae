"""Presents the application's fields of a running machine as encoded values, whatever kind of class it has."""

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from ..._errors import Refused
from ..codec.additions import fill
from ..datastore.binding import Binding
from ..datastore.indexes.entries import IndexEntries, TableIndexes
from ..datastore.machine import DatastoreMachine
from ..datastore.merging import as_recorded
from ..datastore.retired import with_class_names
from ..datastore.row_type import RowType
from ..datastore.schema import Member, flattened, members_of, own_schema
from ..definition.interface import Interface
from ..definition.layout import Field
from ..definition.replicated import Replicated, layout_of
from ..machine.machine import Machine
from ..snapshot.columns import Columns, TooLarge
from ..snapshot.parts import owners
from ..table.byte_table import ByteTable
from .calls import UNSUPPORTED, FieldInfo, IndexInfo

#: The limits of a field that is not a table. Commands wait while it is encoded.
_MAX_FIELD_OBJECTS: Final = 100_000
_MAX_FIELD_BYTES: Final = 4 << 20
#: The packages whose classes have the library's internal fields.
_LIBRARY_PACKAGES: Final = ("raftify_ffi.kit.", "raftify_ffi._replicated.")


class StoredIndex(NamedTuple):
    entries: IndexEntries
    #: The types of its fields in this release, which alone the index can order.
    types: list[list[Member]]


class StoredTable(NamedTuple):
    rows: ByteTable
    #: Adds the recorded defaults that the field's type does not have.
    completed: Callable[[bytes], bytes] = bytes
    #: By the names of their fields.
    indexes: Mapping[tuple[str, ...], StoredIndex] = {}


class Source(Protocol):
    #: Whether each field is a table, by its name.
    is_table: dict[str, bool]

    def describe(self, name: str) -> FieldInfo: ...

    def table(self, name: str) -> StoredTable: ...

    def value(self, name: str) -> bytes:
        """Returns a field that is not a table."""


def source_of(machine: Machine) -> Source:
    binding = machine.binding if isinstance(machine, DatastoreMachine) else None
    return _ObjectSource(machine) if binding is None else _DatastoreSource(machine.interface, binding)


class _DatastoreSource:
    """It includes what this release has added, and will record in its first entry as the leader."""

    def __init__(self, interface: Interface, binding: Binding) -> None:
        self._interface = interface
        self._binding = binding
        self._fields = {field.name: field for field in as_recorded(binding.schema).fields}
        self.is_table = {name: field.is_table for name, field in self._fields.items()}

    def describe(self, name: str) -> FieldInfo:
        (field,) = with_class_names([self._fields[name]], own_schema(self._interface.cls).schema.fields)
        if not field.is_table:
            return FieldInfo(name, field.type, False, size=len(self._binding.encoded_fields()[name]))

        table = self.table(name)
        indexes = [
            IndexInfo(list(fields), index.types, index.entries.definition.is_unique)
            for fields, index in table.indexes.items()
        ]
        return FieldInfo(name, field.type, True, len(table.rows), int(table.rows.size), indexes)

    def table(self, name: str) -> StoredTable:
        rows, declared = self._binding.table(name)
        if not (isinstance(declared, RowType) and isinstance(rows.observer, TableIndexes)):
            return StoredTable(rows)

        indexes = {
            fields: StoredIndex(entries, [_field_type(declared, one) for one in fields])
            for fields, entries in rows.observer.by_fields.items()
        }
        return StoredTable(rows, indexes=indexes)

    def value(self, name: str) -> bytes:
        data = self._binding.encoded_fields()[name]
        if len(data) > _MAX_FIELD_BYTES:
            raise _field_too_large(f"{self._interface.name}.{name}")
        return data


class _ObjectSource:
    """Reads the object of a deterministic or an atomic class."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        interface = machine.interface
        fields = sorted(interface.fields.items())
        self._fields = {name: field for name, field in fields if not _is_internal(interface.cls, field)}
        self.is_table = {name: field.is_packed for name, field in self._fields.items()}

    def describe(self, name: str) -> FieldInfo:
        field = self._fields[name]
        info = FieldInfo(name, field.kind.text, field.is_packed, is_readable=not field.depth)
        if field.is_packed:
            objects = [vars(owner) for _, owner in owners(self._machine.state, field.above) if owner is not None]
            tables = [one[field.attribute] for one in objects if field.attribute in one]
            info.rows, info.size = sum(map(len, tables)), sum(table.size for table in tables)
        return info

    def table(self, name: str) -> StoredTable:
        rows = self._attribute(name)._data
        if defaults := self._machine.versions.row_defaults.get(name):
            return StoredTable(rows, lambda row: bytes(fill(row, defaults)))
        return StoredTable(rows)

    def value(self, name: str) -> bytes:
        value, codec = self._attribute(name), self._fields[name].codec
        try:
            Columns(_MAX_FIELD_OBJECTS, _MAX_FIELD_BYTES).copy([value])
        except TooLarge:
            raise _field_too_large(self._where(name)) from None
        return bytes(codec.encode_zones(value) or codec.encode(value))

    def _attribute(self, name: str) -> Any:
        field = self._fields[name]
        if field.depth:
            text = f"{self._where(name)} is within a dict of parts, which a node does not read directly; export it"
            raise Refused(text, code=UNSUPPORTED)

        ((_, owner),) = owners(self._machine.state, field.above)
        if field.attribute not in vars(owner):
            text = f"{self._where(name)} is declared but has no value; run a command that sets it"
            raise Refused(text, code=UNSUPPORTED)
        return vars(owner)[field.attribute]

    def _where(self, name: str) -> str:
        return f"{self._machine.interface.name}.{name}"


def _field_type(declared: RowType, name: str) -> list[Member]:
    """Returns the types that a field has in any record of a row."""
    fields = [field for record in flattened(declared.row.info) for field in getattr(record, "fields", ())]
    members = [member for field in fields if field.name == name for member in members_of(field.type)]
    return [member for number, member in enumerate(members) if member not in members[:number]]


def _is_internal(root: type[Any], field: Field) -> bool:
    """Whether one of the library's classes declares the field, or a part that leads to it."""
    classes = [root, *(part.cls for part in field.above)]
    for cls, attribute in zip(classes, field.name.split(".")):
        bases = [base for base in cls.__mro__ if base.__module__.startswith(_LIBRARY_PACKAGES)]
        layouts = [layout_of(base) for base in bases if issubclass(base, Replicated) and base is not Replicated]
        if any(attribute in layout.fields or attribute in layout.parts for layout in layouts):
            return True
    return False


def _field_too_large(where: str) -> Refused:
    text = f"{where} is too large to be read from a running node, because commands would wait for that; read a backup"
    return Refused(text, code="raftify.too_large")
