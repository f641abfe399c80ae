"""Runs one of the library's commands (`repairs.py`) within the leader's batch.

It handles encoded rows, so it also reaches the tables, fields and values that the leader's release does not declare.
"""

import math
from collections.abc import Sized
from typing import Final, NamedTuple

import msgspec
from msgspec import msgpack

from ..._classes.admin_calls import UNSUPPORTED, no_field
from ..._classes.definition.signature import wrong_call
from ..._errors import Refused
from ..._formats import ADMIN_PREFIX
from ..._machine.view import MachineView
from ..._model.prepare import Reply
from ..commands.draft import Draft
from ..state.binding import ALARMS, Binding
from ..state.log_entries import Entry, SetAlarm, TableChange
from .repairs import (
    MAX_UPSERTED_ROWS,
    DeleteRow,
    MergeFields,
    Repair,
    RowChange,
    SetAlarms,
    SetField,
    SetRow,
    UpsertRows,
)
from .row_check import row_check
from .schema_check import InvalidValue
from .table_repair import TableRepair, invalid_row, without_violation

#: The name of each command in the log. No method has such a name.
_COMMAND_NAMES: Final = {
    SetRow: "table set",
    MergeFields: "table set",
    SetField: "table set",
    DeleteRow: "table delete",
    UpsertRows: "table import",
    SetAlarms: "table import",
}

_decode_repair: Final = msgpack.Decoder(Repair).decode


class Repaired(NamedTuple):
    entry: Entry
    #: The growth of the state, apart from the alarms.
    growth: int


def run_repair(
    call: bytes, machine: MachineView, binding: Binding, fields: dict[str, bytes], draft: Draft
) -> Repaired | Reply:
    """Returns a `Reply` for a dry run. The caller must then keep or undo the draft, which lacks the entry's rows.

    `fields` has the encoded fields as the batch's earlier commands have left them.
    """
    try:
        repair = _decode_repair(memoryview(call)[len(ADMIN_PREFIX) :])
    except (ValueError, RecursionError, msgspec.MsgspecError) as error:
        raise wrong_call(f"the library has no such command for admins: {error}") from None

    entry, growth = Entry(_COMMAND_NAMES[type(repair)], msgpack.encode(None), [], {}, []), 0
    if isinstance(repair, SetAlarms):
        draft.alarms += _alarm_changes(repair, machine)
        entry.alarms += draft.alarms
    elif isinstance(repair, SetField):
        growth = _set_field(entry, repair, machine.interface.name, binding, fields)
        draft.has_assigned_fields = True
    else:
        growth = _change_table(entry, repair, machine, binding, draft)

    is_dry_run = not isinstance(repair, DeleteRow) and repair.dry_run
    return Reply(entry.result) if is_dry_run else Repaired(entry, growth)


def _change_table(
    entry: Entry,
    repair: SetRow | MergeFields | DeleteRow | UpsertRows,
    machine: MachineView,
    binding: Binding,
    draft: Draft,
) -> int:
    table = TableRepair(machine.interface.name, repair.table, binding, draft)
    if isinstance(repair, UpsertRows):
        _check_count(repair.rows)
        table.upsert(repair)
        table.preview.room = _room(machine) if repair.dry_run else None
        entry.result = msgpack.encode(table.preview if repair.dry_run else table.preview.count)
    else:
        entry.result = msgpack.encode(table.change(repair))

    if table.written:
        entry.tables.append(TableChange(repair.table, False, table.written))
    return math.ceil(table.preview.growth)


def _room(machine: MachineView) -> int | None:
    """It does not count the kit, whose caches give way."""
    machine.node_host.refresh_quota()
    size = machine.size
    return max(size.limit - size.estimate(), 0) if size.limit is not None and size.is_enforced else None


def _set_field(entry: Entry, repair: SetField, class_name: str, binding: Binding, fields: dict[str, bytes]) -> int:
    name = repair.name
    types = {field.name: field.type for field in binding.schema.fields if not field.is_table}
    if name not in types:
        raise no_field(class_name, name, list(types))

    before = fields[name]
    try:
        check = row_check(f"{class_name}.{name}", types[name], binding.field_types.get(name))
        checked = check.checked(repair.value, before)
        after = checked.data if repair.restores else without_violation(checked)
    except InvalidValue as error:
        raise invalid_row(error) from None

    binding.show_fields({name: after})
    entry.fields[name], entry.result = after, msgpack.encode(RowChange(before, after))
    return len(after) - len(before)


def _alarm_changes(repair: SetAlarms, machine: MachineView) -> list[SetAlarm]:
    if ALARMS not in machine.interface.layout.parts:
        raise Refused(f"{machine.interface.name} has no alarms; derive it from Timed", code=UNSUPPORTED)
    _check_count(repair.alarms)
    if any(map(math.isnan, repair.alarms.values())):
        raise invalid_row(InvalidValue("nan is not a valid delay for an alarm"))
    return [SetAlarm(name, seconds) for name, seconds in repair.alarms.items()]


def _check_count(items: Sized) -> None:
    if not 0 < len(items) <= MAX_UPSERTED_ROWS:
        raise wrong_call(f"the command has {len(items):,} items; send between 1 and {MAX_UPSERTED_ROWS:,}")


def repair_too_large(limit: int) -> Refused:
    text = (
        f"the change was undone, because its rows and its result exceed max_proposal_size ({limit:,} bytes); "
        "import the row instead, which returns nothing, or raise that setting"
    )
    return Refused(text, code="raftify.too_large", data={"limit": limit})
