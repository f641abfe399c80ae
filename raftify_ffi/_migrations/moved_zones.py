"""Whether an activation may move times into a table, whose rows keep named zones only from `ZONED_ROW_FORMAT` on."""

from .._classes.definition.interface import Interface


def may_move_zones_to_rows(old: Interface, new: Interface) -> bool:
    """Whether an activation before `ZONED_ROW_FORMAT` could drop the named zones that the state has."""
    can_move_data = old.cls is not new.cls or new.has_hooks
    return can_move_data and bool(_plain_fields_with_times(old)) and _has_times_in_rows(new)


def replaces_field_with_times(old: Interface, new: Interface) -> bool:
    """Whether an activation removes a field that can hold named zones, or turns it into a table."""
    return not _plain_fields_with_times(old) <= _plain_fields_with_times(new)


def _has_times_in_rows(interface: Interface) -> bool:
    return any(field.table.has_times for field in interface.fields.values() if field.table)


def _plain_fields_with_times(interface: Interface) -> set[str]:
    return {name for name, field in interface.fields.items() if field.table is None and field.own.times}
