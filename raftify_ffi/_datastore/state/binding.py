"""Lets the application's object show a datastore's `Contents`, and converts between the two.

The object's tables share their rows with the contents. Only the thread that runs a command has the state's context in
`RUNNING.moment`, and every other write raises.
"""

import copy
import inspect
from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Any, Final, cast

from ..._classes.definition.layout import Layout
from ..._classes.timed import Alarms, checked_alarm_name
from ..._context.moment import RESERVED_ATTRIBUTE, RUNNING, Moment, attributes_of, in_format
from ..._errors import OTHER_RELEASE, Refused
from ..._ffi.durations import Duration
from ..._tables.byte_table import ByteTable
from ..._tables.field import TableType, pieces
from ..._tables.typed import Table
from ..._values.types.additions import Default, fill
from ..._values.types.records import FieldWrapper
from ..._values.types.stored_types import Field
from ..commands.alarm_calls import OwnTurn
from ..commands.older_draft import NewDraft, draft_for
from ..datastore import read_only_error
from ..indexes.building import attach_now
from ..rows.row_type import RowType, field_types
from .contents import Contents, copied_alarms
from .encoded_value import EncodedValue
from .log_entries import AlarmChange, CancelAlarm, SetAlarm, SetEarlyAlarm
from .schema import Schema

ALARMS: Final = "alarms"
_MISSING: Final[Any] = object()


class Binding:
    """Keeps the attributes of one object up to date."""

    def __init__(self, state: Any, layout: Layout, contents: Contents) -> None:
        """The object has none of the contents until `use_schema` is called."""
        self.contents = contents
        #: The recorded schema with this release's usable additions.
        self.schema = contents.schema
        #: The types of the usable fields that are not tables, by their stored names.
        self.field_types: dict[str, RowType] = {}
        #: The error for each outbox whose recorded type conflicts with this release's.
        self.unusable_outboxes: dict[str, str] = {}
        self.new_draft: NewDraft = draft_for([])
        #: The name of each command in the log, by its function.
        self.command_names = {signature.function: name for name, signature in layout.commands.items()}
        #: The turn of alarm handlers that this node is taking as the leader.
        self.own_turn: OwnTurn | None = None
        self._state = state
        self._layout = layout
        #: The attribute of each table and other field that this release declares, by its stored name.
        self.attribute_names = {layout.stored_names[name]: name for name in layout.fields}
        self._moment: Moment = vars(state)[RESERVED_ATTRIBUTE]
        self._tables: dict[str, GuardedTable] = {}
        self._unusable_tables: dict[str, Table[Any, Any]] = {}
        #: The encoded values of the fields that no leader has recorded yet.
        self._defaults: dict[str, bytes] = {}

        if ALARMS in layout.parts:
            vars(state)[ALARMS] = _GuardedAlarms(f"{type(state).__name__}.{ALARMS}", contents.alarms)

    def use_schema(self, merged: Schema, unusable: dict[str, str]) -> None:
        """Sets every field of the object. `unusable` has the error for each one that calls must not use."""
        recorded = {field.name for field in self.contents.schema.fields}
        self.schema = Schema([field for field in merged.fields if field.name in recorded or field.name not in unusable])
        self.field_types, self._defaults = {}, {}
        outboxes = {self._layout.stored_names[name]: name for name in self._layout.outboxes}
        self.unusable_outboxes = {outboxes[name]: text for name, text in unusable.items() if name in outboxes}

        attributes: dict[str, Any] = {}
        fields = {field.name: field for field in merged.fields}
        for name, attribute in self.attribute_names.items():
            if name in unusable:
                self._add_descriptor(name)
                attributes[attribute] = _UnusableField(unusable[name])
            else:
                attributes[attribute] = (
                    self._table(fields[name]) if fields[name].is_table else self._value(fields[name])
                )
        vars(self._state).update(attributes)

        tables = [cast(RowType, one.declared) for one in attributes.values() if isinstance(one, GuardedTable)]
        self.new_draft = draft_for([*tables, *self.field_types.values()])

    def _table(self, field: Field) -> GuardedTable:
        """A table that is not recorded yet has empty rows of its own."""
        rows = self.contents.tables.get(field.name)
        rows = ByteTable() if rows is None else rows
        own = cast(RowType, self._layout.tables[self.attribute_names[field.name]])
        declared = own.for_stored(field.type[0].items[1])
        attach_now(rows, declared)

        # The application may hold the previous object.
        table = self._tables.setdefault(field.name, GuardedTable(rows, declared, self._moment))
        table._data, table.declared = rows, declared
        return table

    def _value(self, field: Field) -> Any:
        own = field_types(type(self._state).__name__, self._layout)[self.attribute_names[field.name]]
        self.field_types[field.name] = own.for_stored(field.type)
        self._add_descriptor(field.name)

        data = self.contents.fields.get(field.name)
        if data is None:
            assert field.default is not None  # otherwise it is unusable
            data = self._defaults[field.name] = field.default
        return self._shown(field.name, data)

    def table(self, name: str) -> Table[Any, Any]:
        """Returns a table in `schema`. It has no type if this release cannot use its rows."""
        table = vars(self._state).get(self.attribute_names.get(name, ""))
        if isinstance(table, GuardedTable):
            return table
        if name not in self._unusable_tables:
            self._unusable_tables[name] = Table()
            self._unusable_tables[name]._data = self.contents.tables[name]
        return self._unusable_tables[name]

    def encoded_fields(self) -> dict[str, bytes]:
        """Returns a new dict with the fields that are not tables, including those that are not recorded yet."""
        return self._defaults | self.contents.fields

    def show_fields(self, fields: dict[str, bytes]) -> None:
        """Called when an entry or a repair has changed fields that are not tables."""
        attributes = self._state.__dict__
        for name, data in fields.items():
            if name in self.field_types:
                attributes[self.attribute_names[name]] = self._shown(name, data)

    def _shown(self, name: str, data: bytes) -> Any:
        """Postpones decoding a value if that runs the application's code or fails, or if a command must report it."""
        declared = self.field_types[name]
        hashes_records = declared.row.sets and declared.row.classes
        if not (declared.row.hooks or hashes_records or declared.has_unknown_fields):
            with suppress(Exception):  # such as a time zone that this machine lacks
                return declared.decode(data)
        return EncodedValue(declared, data)

    def _add_descriptor(self, name: str) -> None:
        cls, attribute = type(self._state), self.attribute_names[name]
        if not isinstance(vars(cls).get(attribute), _DecodingField):
            setattr(cls, attribute, _DecodingField(attribute, name, inspect.getattr_static(cls, attribute, _MISSING)))

    def release(self) -> Iterator[None]:
        """Gives the object ordinary copies of the contents, which a migration may change. It works in steps.

        The next schema has neither these defaults nor the retired fields, so each copy has exactly the class's fields.
        """
        encoded = self.encoded_fields()
        attributes = {one.field: one.own.decode(one.completed(encoded[name])) for name, one in self.field_types.items()}
        for name in self._layout.tables:
            attributes[name] = yield from _completed_copy(vars(self._state)[name])
        if ALARMS in self._layout.parts:
            attributes[ALARMS] = copied_alarms(self.contents.alarms, self._moment)
        vars(self._state).update(attributes)


def _completed_copy(table: Table[Any, Any]) -> Generator[None, None, Table[Any, Any]]:
    declared = cast(RowType, table.declared)
    copied = copy.copy(table)
    copied.declared = declared.own

    for piece in pieces(table.steps() if declared.may_have_other_fields else ()):
        for key, row in piece.items():
            if not declared.has_own_fields(row):
                copied._data.put(key, declared.completed(row))
        yield
    return copied


def fill_contents(
    contents: Contents, state: Any, layout: Layout, row_defaults: dict[str, list[Default]], format: int
) -> Iterator[None]:
    """Copies the fields of an ordinary object into new contents, in steps. Raises `TypeError` for an invalid value.

    `row_defaults` has the fields that the older rows of each table lack. `Binding.release` has completed a datastore's.
    """
    attributes = vars(state)
    for name, declared in field_types(type(state).__name__, layout).items():
        contents.set_field(declared.stored_name, in_format(format, declared.encode, attributes[name]))

    for name, table_type in layout.tables.items():
        table = in_format(format, table_type.convert, attributes[name])
        if not (defaults := row_defaults.get(name)):
            contents.tables[layout.stored_names[name]] = copy.copy(table._data)
            continue
        for piece in pieces(table.steps()):
            contents.tables[layout.stored_names[name]].extend(
                (key, bytes(fill(row, defaults))) for key, row in piece.items()
            )
            yield

    if ALARMS in layout.parts:
        contents.alarms = copied_alarms(attributes[ALARMS], contents.alarms.raft)


# ---- tables and alarms -----------------------------------------------------------------------------------------------


class GuardedTable(Table[Any, Any]):
    __slots__ = ("_moment",)

    def __init__(self, rows: ByteTable, declared: TableType | None, moment: Moment) -> None:
        self._data, self.declared, self._moment = rows, declared, moment

    def __setitem__(self, key: Any, value: Any) -> None:
        if RUNNING.moment is not self._moment:
            raise read_only_error(self._type.where)
        super().__setitem__(key, value)

    def __delitem__(self, key: Any) -> None:
        if RUNNING.moment is not self._moment:
            raise read_only_error(self._type.where)
        super().__delitem__(key)

    def clear(self) -> None:
        if RUNNING.moment is not self._moment:
            raise read_only_error(self._type.where)
        super().clear()

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        """A copy is an ordinary table."""
        return Table, (), self.__getstate__()

    def __repr__(self) -> str:
        return f"<Table with {len(self):,} entries>"


class _GuardedAlarms:
    """Stands in for `Alarms`. It adds each change to the running command, and only applying its entry makes it."""

    __slots__ = ("_alarms", "_where")

    #: What the alarm clock and applications may read.
    _READABLE: Final = frozenset(("fresh", "next", "passed", "shortest", "term", "times", "told"))
    #: Alarms that are set within this time start together, so a busy cluster logs ten time reports a second.
    _MAX_START_DELAY_S: Final = 0.1

    def __init__(self, where: str, alarms: Alarms) -> None:
        self._where = where
        self._alarms = alarms

    def __getattr__(self, name: str) -> Any:
        if name not in self._READABLE:
            raise AttributeError(f"the alarms of a datastore have no attribute {name!r}")
        return getattr(self._read(), name)

    def reading(self, alarms: Alarms) -> _GuardedAlarms:
        """Returns the stand-in for a query's copy of the alarms."""
        return _GuardedAlarms(self._where, alarms)

    def _read(self) -> Alarms:
        if (reads := self._alarms.raft._reads) is not None:
            reads.add_attribute(ALARMS)
        return self._alarms

    def _until_report(self) -> float | None:
        """An alarm that is due needs no further report, because its handler has a call of its own."""
        return self._alarms._until_next_due()

    def set(self, name: str, seconds: Duration) -> None:
        self._add(SetAlarm(checked_alarm_name(name), self._seconds(name, seconds)))

    def set_early(self, name: str, seconds: Duration) -> None:
        self._add(SetEarlyAlarm(checked_alarm_name(name), self._seconds(name, seconds)))

    def cancel(self, name: str) -> None:
        self._add(CancelAlarm(checked_alarm_name(name)))

    def _seconds(self, name: str, duration: Duration) -> float:
        self._alarms._check_duration(name, duration)
        return self._alarms._seconds(duration)

    def _add(self, change: AlarmChange) -> None:
        if RUNNING.moment is not self._alarms.raft:
            raise read_only_error(self._where)
        RUNNING.changes.alarms.append(change)

    def __deepcopy__(self, memo: dict[int, Any]) -> Alarms:
        """A copy has ordinary alarms, whose changes are not logged."""
        return copy.deepcopy(self._read(), memo)

    def __repr__(self) -> str:
        return f"<Alarms passed={self.passed} fresh={self.fresh} times={self.times}>"


# ---- other fields ----------------------------------------------------------------------------------------------------


class _UnusableField:
    """Stands in for a table or a field whose recorded type conflicts with this release's."""

    def __init__(self, text: str) -> None:
        self._text = text

    def error(self) -> Refused:
        return Refused(self._text, code=OTHER_RELEASE)

    def __repr__(self) -> str:
        return f"<{self._text}>"


class _DecodingField(FieldWrapper):
    """Decodes a field on first use, rejects an unusable one, and records that a watch has read it."""

    def __init__(self, name: str, stored_name: str, replaced: Any) -> None:
        self._name, self._stored_name = name, stored_name
        self.replaced = replaced.replaced if isinstance(replaced, _DecodingField) else replaced

    def __get__(self, state: Any, cls: type[Any] | None = None) -> Any:
        value = self.replaced
        if state is not None:
            attributes = attributes_of(state)
            value = attributes.get(self._name, value)
            if (moment := attributes.get(RESERVED_ATTRIBUTE)) is not None and moment._reads is not None:
                moment._reads.add_attribute(self._stored_name)

        if value is _MISSING:
            raise AttributeError(self._name)
        if type(value) is _UnusableField:
            raise value.error()
        return value.value() if type(value) is EncodedValue else value

    def __set__(self, state: Any, value: Any) -> None:
        attributes = attributes_of(state)
        if type(previous := attributes.get(self._name)) is _UnusableField:
            raise previous.error()
        attributes[self._name] = value

    def __delete__(self, state: Any) -> None:
        del attributes_of(state)[self._name]
