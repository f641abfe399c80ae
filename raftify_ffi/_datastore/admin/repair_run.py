"""Runs one of the library's commands (`repairs.py`) within the leader's batch.

It writes encoded rows, so it also reaches the tables, fields and values that the leader's release does not declare.
"""

import math
import time
from typing import Final

import msgspec
from msgspec import msgpack

from ..._apply.host_faults import is_from_signal_handler
from ..._apply.replies import text_of
from ..._classes.admin_calls import no_field, no_table
from ..._classes.definition.signature import wrong_call
from ..._errors import UNKNOWN_VALUE, Refused
from ..._formats import ADMIN_PREFIX
from ..._tables.field import TableType
from ..commands.draft import Draft
from ..indexes.unique import check_unique
from ..state.binding import Binding
from ..state.log_entries import Entry
from .repairs import (
    INVALID_ROW,
    MAX_UPSERTED_ROWS,
    NO_ROW,
    DeleteRow,
    MergeFields,
    Repair,
    RowChange,
    SetField,
    SetRow,
    UpsertRows,
)
from .schema_check import InvalidValue, KeyCheck, ValueCheck

#: An upsert leaves its remaining rows to the caller after this long, so that other commands hardly wait for it.
_MAX_UPSERT_SECONDS: Final = 0.01
#: The name of each command in the log. No method has such a name.
_COMMAND_NAMES: Final = {
    SetRow: "table set",
    MergeFields: "table set",
    SetField: "table set",
    DeleteRow: "table delete",
    UpsertRows: "table import",
}

_decode_repair: Final = msgpack.Decoder(Repair).decode


def run_repair(
    call: bytes, class_name: str, binding: Binding, fields: dict[str, bytes], draft: Draft
) -> tuple[Entry, int]:
    """Returns the entry and the state's growth. The caller must then keep or undo its changes in the draft.

    `fields` has the encoded fields as the batch's earlier commands have left them.
    """
    try:
        repair = _decode_repair(memoryview(call)[len(ADMIN_PREFIX) :])
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise wrong_call(f"the library has no such command for admins: {error}") from None
    if isinstance(repair, SetField):
        draft.has_assigned_fields = True
        return _set_field(repair, class_name, binding, fields)

    table = _TableRepair(class_name, repair.table, binding, draft)
    result = table.upsert(repair.rows) if isinstance(repair, UpsertRows) else table.change(repair)

    change = table.rows.change()
    entry = Entry(_COMMAND_NAMES[type(repair)], msgpack.encode(result), [] if change is None else [change], {}, [])
    return entry, math.ceil(table.rows.growth())


def _set_field(repair: SetField, class_name: str, binding: Binding, fields: dict[str, bytes]) -> tuple[Entry, int]:
    name, where = repair.name, f"{class_name}.{repair.name}"
    types = {field.name: field.type for field in binding.schema.fields if not field.is_table}
    if name not in types:
        raise no_field(class_name, name, list(types))

    try:
        after = ValueCheck(where, types[name]).checked(repair.value)
        _check_decodes(where, binding.field_types.get(name), after)
    except InvalidValue as error:
        raise _invalid(error) from None

    before = fields[name]
    binding.show_fields({name: after})
    entry = Entry(_COMMAND_NAMES[SetField], msgpack.encode(RowChange(before, after)), [], {name: after}, [])
    return entry, len(after) - len(before)


def _check_decodes(where: str, declared: TableType | None, data: bytes) -> None:
    """A value of the right type can still fail in `__post_init__`. Every call that reads it would then fail too."""
    if declared is None:
        return
    try:
        declared.decode(data)
    except Exception as error:
        if isinstance(error, MemoryError) or is_from_signal_handler(error):
            raise
        needs_newer_release = isinstance(error, Refused) and error.code == UNKNOWN_VALUE
        if not needs_newer_release:
            raise InvalidValue(f"the class of {where} cannot decode it: {text_of(error)}") from None


def repair_too_large(limit: int) -> Refused:
    text = (
        f"the change was undone, because its rows and its result exceed max_proposal_size ({limit:,} bytes); "
        "import the row instead, which returns nothing, or raise that setting"
    )
    return Refused(text, code="raftify.too_large", data={"limit": limit})


class _TableRepair:
    """What one command does to one table."""

    def __init__(self, class_name: str, name: str, binding: Binding, draft: Draft) -> None:
        tables = {field.name: field for field in binding.schema.fields if field.is_table}
        if name not in tables:
            raise no_table(class_name, name, list(tables))
        key_type, row_type = tables[name].type[0].items

        self.where = f"{class_name}.{name}"
        table = binding.table(name)
        self.rows, self._declared = draft.use(table, name), table.declared
        self._key_check = KeyCheck(self.where, key_type)
        self._row_check = ValueCheck(f"{self.where}[…]", row_type)

    def change(self, repair: SetRow | MergeFields | DeleteRow) -> RowChange:
        before = self.rows.get(repair.key)
        try:
            after = self._row_after(repair, before)
        except InvalidValue as error:
            raise _invalid(error) from None
        self._write(repair.key, before, after)
        return RowChange(before, after)

    def _row_after(self, repair: SetRow | MergeFields | DeleteRow, before: bytes | None) -> bytes | None:
        self._key_check.check(repair.key)
        if isinstance(repair, DeleteRow):
            return None

        if isinstance(repair, SetRow):
            after = self._row_check.checked(repair.row)
        elif before is not None:
            after = self._row_check.merged(before, repair.fields)
        else:
            raise Refused(f"{self.where} has no row with this key; set the whole row to add it", code=NO_ROW)
        _check_decodes(f"{self.where}[…]", self._declared, after)
        return after

    def upsert(self, rows: list[tuple[bytes, bytes]]) -> int:
        if not 0 < len(rows) <= MAX_UPSERTED_ROWS:
            raise wrong_call(f"an upsert has {len(rows):,} rows; send between 1 and {MAX_UPSERTED_ROWS}")

        ends_at = time.monotonic() + _MAX_UPSERT_SECONDS
        for count, (key, row) in enumerate(rows):
            if count and time.monotonic() > ends_at:
                return count
            try:
                self.change(SetRow("", key, row))
            except Refused:
                if count:
                    return count  # the caller sends this row again, and then learns the reason
                raise
        return len(rows)

    def _write(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        """If it raises `UniqueViolation`, the row is unchanged."""
        self.rows.put(key, after)
        try:
            if self.rows.observer is not None:
                check_unique(self.where, self.rows.get, self.rows.observer.with_duplicates(), [key], lambda _: before)
        except Refused:
            self.rows.put(key, before)
            raise


def _invalid(error: InvalidValue) -> Refused:
    return Refused(f"nothing was written, because {error}; correct it, and try again", code=INVALID_ROW)
