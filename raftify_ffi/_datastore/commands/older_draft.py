"""The draft of a release that does not declare every stored field of its records."""

import dataclasses
import functools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, cast

from ..._classes.definition.replicated import layout_of
from ..._tables.byte_table import ByteTable
from ..._tables.typed import Table
from ..kit.jobs import Job
from ..rows.row_type import RowType
from ..rows.unknown_fields import Origin, UnknownFields
from ..state.encoded_value import EncodedValue
from .draft import CheckFields, Draft
from .table_draft import TableDraft

NewDraft = Callable[[Any, CheckFields, int], Draft]


def draft_for(types: list[RowType]) -> NewDraft:
    """Returns the class for a state with these types. A release that declares every field pays for none of this."""
    records = [record for one in types if one.has_unknown_fields for record in one.stored_type.all_records]
    classes = frozenset(record.cls for record in records if record.unknown)
    return functools.partial(OlderDraft, classes) if classes else Draft


class _RowName(NamedTuple):
    """Becomes text only for a message."""

    table: Table[Any, Any]
    key: bytes

    def __str__(self) -> str:
        return f"{self.table._type.where}{self.table.label(self.key)}"


class _OlderTable(TableDraft):
    __slots__ = ("_unknown", "is_concerned", "origins")

    def __init__(
        self, table: Table[Any, Any], field: str | None, calls: Sequence[Any], unknown: Callable[[], UnknownFields]
    ) -> None:
        super().__init__(table, table._data, field, calls)
        self._unknown = unknown
        #: Whether its rows can contain a class with unknown fields.
        self.is_concerned = isinstance(table.declared, RowType) and unknown().concerns(table.declared)
        #: By key, for each row that the command has held and not deleted since.
        self.origins: dict[bytes, Origin] = {}

    def store_row(self, key: bytes) -> None:
        unknown = self._unknown()
        value, unchanged, size, _ = self.held[key]
        if not self.is_concerned:
            if unknown.has_needed_values:
                unknown.check_conversion(_RowName(self.table, key), value)
            return super().store_row(key)

        origin, data = self.origins[key], self.encode(key, value, unchanged)
        if data != unchanged or not unknown.has_same_objects(origin, self.declared, value):
            for call in self.calls:
                call.before_store(self, key)
            row = unknown.before_write(origin, self.declared, data, value)
            self.put(key, row)
            self.held[key] = value, data, size, row

    def used_keys(self) -> list[bytes]:
        return [*self.held, *self.origins]

    def move_row(self, key: bytes, target: TableDraft) -> None:
        super().move_row(key, target)
        if key in self.origins:
            cast("_OlderTable", target).origins.setdefault(key, self.origins[key])

    def save_key(self, key: bytes) -> tuple[Any, ...]:
        origin = self.origins.get(key)
        return *super().save_key(key), origin, origin and dataclasses.replace(origin, new_classes={*origin.new_classes})

    def restore_key(self, key: bytes, saved: tuple[Any, ...]) -> None:
        super().restore_key(key, saved)
        *_, origin, before = saved
        if origin is None:
            self.origins.pop(key, None)
            return

        self.origins[key] = origin  # its records refer to this object
        for field in dataclasses.fields(origin):
            setattr(origin, field.name, getattr(before, field.name))

    def end_command(self) -> None:
        super().end_command()
        self.origins.clear()

    def close(self) -> None:
        super().close()
        del self._unknown  # it refers to the draft


class OlderDraft(Draft):
    """Keeps the values of unknown fields, or rejects the command (`_datastore/rows/unknown_fields.py`).

    That depends on what the command has read so far. So it encodes a row that may have such fields when it is assigned.
    """

    _unknown: UnknownFields

    def __init__(self, classes: frozenset[type], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._classes = classes
        #: For the fields that are not tables, by their `where`.
        self._field_origins: dict[str, Origin] = {}

    def begin(self, where: str) -> None:
        super().begin(where)
        self._unknown = UnknownFields(where, self._classes)
        self._field_origins.clear()

    def put_job(self, job: Job) -> None:
        kind = layout_of(type(self.state)).outboxes[job.outbox]
        self._unknown.check_job(job.outbox, (cls for _, cls in kind.classes))
        super().put_job(job)

    # ---- tables ------------------------------------------------------------------------------------------------------

    def _new_table(self, table: Table[Any, Any], field: str | None) -> _OlderTable:
        return _OlderTable(table, field, self.calls, lambda: self._unknown)

    def _decode(self, rows: TableDraft, key: bytes, data: bytes) -> Any:
        assert isinstance(rows, _OlderTable)
        value = super()._decode(rows, key, data)
        if not rows.is_concerned:
            return value

        if key in rows.held:
            rows.origins[key] = self._unknown.after_read(_RowName(rows.table, key), rows.declared, data, value)
        else:  # the command has read too many immutable rows
            self._unknown.after_untracked_read(rows.declared, data)
        return value

    def _assign(self, rows: TableDraft, key: bytes, value: Any) -> None:
        assert isinstance(rows, _OlderTable)
        name = _RowName(rows.table, key)
        if not rows.is_concerned:
            if self._unknown.has_needed_values:
                self._unknown.check_conversion(name, value)
            return super()._assign(rows, key, value)

        declared, previous = rows.declared, rows.get(key)
        origin = rows.origins.get(key)
        if origin is None:
            origin = Origin(name)
            if previous is not None:
                self._unknown.check_overwrite(name, declared, previous)

        data = declared.encode_change(value, previous or declared.original_row(key))
        row = self._unknown.before_write(origin, declared, data, value)
        rows.origins[key] = origin
        self._put(rows, key, value, data, row)

    def before_delete(self, table: Table[Any, Any], key: bytes) -> None:
        super().before_delete(table, key)
        cast("_OlderTable", self.use(table)).origins.pop(key, None)

    def _replace_rows(self, rows: TableDraft, contents: ByteTable) -> None:
        super()._replace_rows(rows, contents)
        cast("_OlderTable", rows).origins.clear()

    def _release(self, rows: TableDraft, key: bytes) -> None:
        """`UnknownFields` keeps the row's objects, so their memory stays in use."""
        if cast("_OlderTable", rows).is_concerned:
            rows.held.pop(key, None)
        else:
            super()._release(rows, key)

    # ---- other fields ------------------------------------------------------------------------------------------------

    def after_field_read(self, declared: RowType, data: bytes, value: Any) -> None:
        if declared.where not in self._field_origins:
            self._field_origins[declared.where] = self._unknown.after_read(declared.where, declared, data, value)

    def encode_field(self, name: str, declared: RowType, previous: bytes) -> bytes:
        origin = self._field_origins.get(declared.where)
        if origin is None:
            origin = Origin(declared.where)
            self._unknown.check_overwrite(origin.name, declared, previous)

        data = super().encode_field(name, declared, previous)
        data = self._unknown.before_write(origin, declared, data, self.attributes[name])
        if declared.has_unknown_fields:  # the later commands of the batch must report their reads too
            self.attributes[name] = EncodedValue(declared, data)
        return data
