"""The changes of a command whose release does not declare every stored field of its records."""

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

from ..._tables.changes import RowLimit, _TableChanges
from ..._tables.field import TableBackedMapping
from ..rows.row_type import RowType
from ..rows.unknown_fields import Origin, UnknownFields
from ..state.encoded_value import EncodedValue
from .command_changes import CommandChanges
from .undo import TableWrites, UndoLog

NewChanges = Callable[[str, Any, dict[str, Any], RowLimit, UndoLog], CommandChanges]


def changes_for(types: list[RowType]) -> NewChanges:
    """Returns the class for a state with these types. A release that declares every field pays for none of this."""
    records = [record for one in types if one.has_unknown_fields for record in one.stored_type.all_records]
    classes = frozenset(record.cls for record in records if record.unknown)
    return functools.partial(OlderChanges, classes) if classes else CommandChanges


class _RowName(NamedTuple):
    """Becomes text only for a message."""

    table: TableBackedMapping[Any, Any]
    key: bytes

    def __str__(self) -> str:
        return f"{self.table._type.where}{self.table.label(self.key)}"


class _OlderWrites(TableWrites):
    __slots__ = ("_unknown", "is_concerned", "origins")

    def __init__(self, where: str, table: TableBackedMapping[Any, Any], unknown: UnknownFields) -> None:
        super().__init__(where, table)
        self._unknown = unknown
        #: Whether its rows can contain a class with unknown fields.
        self.is_concerned = unknown.concerns(self.declared)
        #: By key, for each row that has been held and not deleted since.
        self.origins: dict[bytes, Origin] = {}

    def store_rows(self) -> None:
        if not self.is_concerned:
            self._check_conversions()
            return super().store_rows()
        if not self.declared.has_mutable_rows:
            return

        for key, (value, unchanged, size) in self.held.items():
            origin = self.origins[key]
            try:
                data = self.declared.encode(value)
            except TypeError:
                data = self.declared.encode_invalid(value, unchanged)
            if data != unchanged or not self._unknown.has_same_objects(origin, self.declared, value):
                self.put(key, self._unknown.before_write(origin, self.declared, data, value))
                self.held[key] = value, data, size

    def _check_conversions(self) -> None:
        for key, (value, _, _) in self.held.items() if self._unknown.has_needed_values else ():
            self._unknown.check_conversion(_RowName(self.table, key), value)

    def release_objects(self) -> None:
        """The undo log keeps this until the end of the batch."""
        self.origins.clear()
        del self._unknown

    def move_rows_to(self, copy: _TableChanges) -> None:
        super().move_rows_to(copy)
        assert isinstance(copy, _OlderWrites)
        for key in self.origins.keys() & copy.held.keys():
            copy.origins.setdefault(key, self.origins[key])


class OlderChanges(CommandChanges):
    """Keeps the values of unknown fields, or rejects the command (`_datastore/rows/unknown_fields.py`)."""

    _tables: dict[int, _OlderWrites]  # type: ignore[assignment]

    def __init__(self, classes: frozenset[type], where: str, *arguments: Any) -> None:
        super().__init__(where, *arguments)
        self._unknown = UnknownFields(where, classes)
        #: For the fields that are not tables, by their `where`.
        self._field_origins: dict[str, Origin] = {}

    def _add(self, table: TableBackedMapping[Any, Any]) -> _OlderWrites:
        writes = self._tables[id(table)] = _OlderWrites(self.where, table, self._unknown)
        self._undo_log.tables.append(writes)
        return writes

    # ---- tables ------------------------------------------------------------------------------------------------------

    def read(self, table: TableBackedMapping[Any, Any], key: bytes, data: bytes) -> Any:
        writes = self._tables.get(id(table)) or self._add(table)
        if not writes.is_concerned or key in writes.held:
            return super().read(table, key, data)

        value = super().read(table, key, data)
        if key in writes.held:
            writes.origins[key] = self._unknown.after_read(_RowName(table, key), writes.declared, data, value)
        else:  # the command has read too many immutable rows
            self._unknown.after_untracked_read(writes.declared, data)
        return value

    def write(self, table: TableBackedMapping[Any, Any], key: bytes, value: Any) -> None:
        writes = self._tables.get(id(table)) or self._add(table)
        if not writes.is_concerned:
            if self._unknown.has_needed_values:
                self._unknown.check_conversion(_RowName(table, key), value)
            return super().write(table, key, value)

        held = writes.held.get(key)
        if held is not None and held[0] is value:
            return  # it is stored at the end, if it has changed

        declared, previous = writes.declared, writes.rows.get(key)
        origin = writes.origins.get(key)
        if origin is None:
            origin = Origin(_RowName(table, key))
            if previous is not None:
                self._unknown.check_overwrite(origin.name, declared, previous)

        data = declared.encode_change(value, previous)
        stored = self._unknown.before_write(origin, declared, data, value)
        writes.origins[key] = origin
        self._assign(writes, key, value, data, stored)
        self._check_memory(writes)

    def before_delete(self, table: TableBackedMapping[Any, Any], key: bytes) -> None:
        super().before_delete(table, key)
        self._tables[id(table)].origins.pop(key, None)

    def before_clear(self, table: TableBackedMapping[Any, Any]) -> None:
        super().before_clear(table)
        if id(table) in self._tables:
            self._tables[id(table)].origins.clear()

    def _release(self, changes: _TableChanges, key: bytes) -> None:
        """`UnknownFields` keeps the row's objects, so their memory stays in use."""
        assert isinstance(changes, _OlderWrites)
        if changes.is_concerned:
            changes.held.pop(key, None)
        else:
            super()._release(changes, key)

    def release_rows(self) -> None:
        super().release_rows()
        for writes in self._tables.values():
            writes.release_objects()

    # ---- other fields ------------------------------------------------------------------------------------------------

    def after_field_read(self, declared: RowType, data: bytes, value: Any) -> None:
        if declared.where not in self._field_origins:
            self._field_origins[declared.where] = self._unknown.after_read(declared.where, declared, data, value)

    def _encode_field(self, name: str, declared: RowType, previous: bytes) -> bytes:
        attributes = self.state.__dict__
        origin = self._field_origins.get(declared.where)
        if origin is None:
            origin = Origin(declared.where)
            self._unknown.check_overwrite(origin.name, declared, previous)

        data = super()._encode_field(name, declared, previous)
        data = self._unknown.before_write(origin, declared, data, attributes[name])
        if declared.has_unknown_fields:  # the later commands of the batch must report their reads too
            attributes[name] = EncodedValue(declared, data)
        return data
