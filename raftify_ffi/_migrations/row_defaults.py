"""Keeps the rows of a `Table` unchanged when the default of an added field changes.

Adding a field rewrites no row, so older rows get its default whenever they are read. A state's head therefore records the
default that each field had when it became active.
"""

from typing import Any

from .._classes.definition.interface import Interface
from .._classes.definition.layout import Field
from .._classes.snapshot.parts import owners
from .._values.types.additions import Default

#: By the name of the table's field.
RowDefaults = dict[str, list[Default]]


def row_defaults(old: Interface, new: Interface, recorded: RowDefaults) -> RowDefaults:
    """Returns the defaults for the version `new`: those that were recorded in `old`, and the code's for other fields."""
    found = {}
    for name, field in sorted(new.fields.items()):
        if field.table is None:
            continue
        defaults = {one.place: one for one in field.table.row_defaults if one.version <= new.version}
        # A table's own record comes last, and so wins.
        for source in sorted(recorded.keys() & old.fields.keys(), key=lambda source: (source == name, source)):
            if _may_hold_rows_of(field, old.fields[source], is_migration=old.cls is not new.cls):
                defaults |= {one.place: one for one in recorded[source]}
        if defaults:
            found[name] = sorted(defaults.values(), key=lambda one: (one.version, one.index or 0, one.place))
    return found


def _may_hold_rows_of(field: Field, source: Field, *, is_migration: bool) -> bool:
    """Assigning a table to another field of the same type copies its rows without decoding them."""
    return field.own.annotation == source.own.annotation or (is_migration and field.own.text == source.own.text)


def use_row_defaults(interface: Interface, state: Any, recorded: RowDefaults) -> None:
    """Makes the tables of a state read their rows with the recorded defaults."""
    for name, defaults in recorded.items():
        field = interface.fields[name]
        assert field.table is not None
        declared = field.table.with_row_defaults(defaults)
        if declared is not field.table:
            for _, owner in owners(state, field.above):
                if owner is not None:
                    vars(owner)[field.attribute].declared = declared
