"""Gives the state of a `before=` version the fields that its `upgrade` need not set."""

import dataclasses
import functools
import traceback
import typing
from collections.abc import Callable
from typing import Any

from ..._apply.faults import is_node_fault
from ..._context.moment import RUNNING
from ..._formats import NEWEST_FORMAT
from ..._tables.changes import Changes
from ..._tables.field import TableType, pieces
from ..._tables.typed import Table
from ..._values.codec.validation import contents
from ..._values.stepwise import Convert, Steps, Stepwise, convert_entries, converted
from ..._values.types.defaults import is_constant_factory
from ..._values.types.stored_as import counterparts
from ..._values.widening.converters import of_same_length, to_dict, unchanged, widening
from .layout import Layout, Part, needs_no_arguments


class CarryOver:
    """Where each attribute of a class, or of a part, gets its value.

    A class that has lost a field may have renamed it. So its new fields get their defaults only if it has an `upgrade`.
    """

    def __init__(self, old: Layout, new: Layout, cls: type[Any], *, has_upgrade: bool = False) -> None:
        self._old = old
        self._new = new
        self._changes: type[Changes] = cls.__raftify_rules__.migration_changes
        #: The attributes that get the old value of the same field, and those that get a default.
        self.carried: dict[str, Convert] = {}
        self.defaults: dict[str, Callable[[], Any]] = {}
        #: The attributes that only `upgrade` can set.
        self.missing: list[str] = []
        #: The old attribute of each new one that has one.
        self.sources = counterparts(*({name: one.stored_names[name] for name in one.attributes} for one in (old, new)))

        takes_defaults = has_upgrade or len(self.sources) == len(old.attributes)
        inactive = {name for name, added in new.added.items() if added.format > NEWEST_FORMAT}
        for name in sorted(new.attributes - inactive):
            if name in self.sources:
                if convert := self._conversion(self.sources[name], name):
                    self.carried[name] = convert
                    continue
            elif (takes_defaults or name in new.marked) and (default := _default_of(cls, new, name)):
                self.defaults[name] = default
                continue
            self.missing.append(name)

    def _conversion(self, source: str, name: str) -> Convert | None:
        old = self._old
        new = self._new
        if source in old.parts and name in new.parts:
            return _of_part(old.parts[source], new.parts[name])
        if source not in old.fields or name not in new.fields:
            return unchanged if source == name and name in new.derived else None

        annotation = old.fields[source].annotation
        convert = widening(annotation, new.fields[name].annotation)
        if convert is not None and name in new.tables:
            return _to_table(old.tables.get(source), annotation, new.tables[name], self._changes)
        if convert is not None and source in old.tables:
            return to_dict(unchanged, unchanged) if convert is unchanged else convert
        return convert

    def fill(self, old_state: Any, attributes: dict[str, Any]) -> Steps:
        """Sets the attributes, and returns why some values could not be converted. `upgrade` may still set those."""
        failures = {}
        for name, source in self.defaults.items():
            attributes[name] = source()
        for name, convert in self.carried.items():
            try:
                attributes[name] = yield from converted(convert, vars(old_state)[self.sources[name]])
            except Exception as error:
                if is_node_fault(error):
                    raise
                traceback.clear_frames(error.__traceback__)  # they hold the partly converted value
                failures[name] = error
        return failures

    def convert_assigned(self, old_state: Any, state: Any) -> Steps:
        """Converts the old fields that `upgrade` has assigned as they are, as in `self.orders = old.sales`."""
        attributes = vars(state)
        for name in sorted(self._new.attributes & attributes.keys()):
            for source in sorted(self._old.attributes & vars(old_state).keys()):
                is_assigned = attributes[name] is vars(old_state)[source]
                if (
                    is_assigned
                    and self._has_old_classes(source, name, attributes[name])
                    and (convert := self._conversion(source, name))
                ):
                    attributes[name] = yield from converted(convert, attributes[name])
                    break

    def _has_old_classes(self, source: str, name: str, value: Any) -> bool:
        """`upgrade` may have converted the items of the value in place."""
        if source not in self._old.fields or name not in self._new.fields or source in self._old.tables:
            return _has_classes(self._old, source)
        old_only = {cls for _, cls in self._old.fields[source].classes} - {
            cls for _, cls in self._new.fields[name].classes
        }
        return bool(old_only) and any(kind in old_only for kind, _ in contents(value))


def _has_classes(layout: Layout, name: str) -> bool:
    """Returns whether an attribute holds records, enums or parts, of which another version may have its own copies."""
    kind = layout.fields.get(name)
    return name in layout.parts or (kind is not None and bool(kind.records or kind.enums))


def _default_of(cls: type[Any], layout: Layout, name: str) -> Callable[[], Any] | None:
    if name in layout.marked:
        return layout.marked[name].default
    if name in layout.added:
        return layout.added[name].default
    if name in layout.derived:
        return layout.derived[name]
    if name in layout.initial:
        return lambda: layout.initial[name]
    if (part := layout.parts.get(name)) is not None:
        is_ours = part.key is None and part.cls.__module__.startswith("raftify_ffi.")
        return part.cls if is_ours and needs_no_arguments(part.cls) else None

    # The class is inspected before `@dataclass` has replaced its attributes, and again afterwards.
    field = getattr(cls, "__dataclass_fields__", {}).get(name) or getattr(cls, name, None)
    if not isinstance(field, dataclasses.Field):
        return None
    if field.default is not dataclasses.MISSING:
        return lambda: field.default
    return typing.cast("Any", field.default_factory) if is_constant_factory(field.default_factory) else None


def _to_table(old: TableType | None, old_annotation: Any, new: TableType, changes: type[Changes]) -> Convert | None:
    if old is not None and new.reads_values_of(old):
        return new.convert
    if typing.get_origin(old_annotation) is not dict:
        return None
    key, value = map(widening, typing.get_args(old_annotation), typing.get_args(new.as_dict))
    if key is None or value is None:
        return None

    def steps(rows: Any) -> Steps:
        are_tables = type(rows) is Table and new.cls is Table and rows.declared is not None
        if not are_tables or rows.declared.key.encoding != new.key.encoding:
            return of_same_length(rows, (yield from convert_entries(key, value, rows, new.new())))
        if new.keeps_rows_of(rows.declared):
            return new.convert(rows)
        return (yield from _converted_rows(rows, rows.declared, value, new, changes))

    return Stepwise(steps)


def _converted_rows(
    rows: Table[Any, Any], old: TableType, convert: Convert, new: TableType, changes: type[Changes]
) -> Steps:
    """The keys keep their encoding and their order, so the rows can be appended."""
    table = new.new()
    for piece in pieces(rows.steps()):
        for key, data in piece.items():
            try:
                piece[key] = new.encode(convert(old.decode(data)))
            except Exception as error:
                changes.note_failed_row(rows, key, error)
                raise
            yield
        table.load(piece)
    return table


def _of_part(old: Part, new: Part) -> Convert | None:
    one: Convert = unchanged
    if old.cls is not new.cls:
        plan = CarryOver(old.layout, new.layout, new.cls)
        if plan.missing or old.kind != new.kind:
            return None
        one = Stepwise(functools.partial(_converted_part, plan, new))

    if old.key is None or new.key is None:
        return one if old.key is new.key else None
    key = widening(old.key.annotation, new.key.annotation)
    if key is None or (key is unchanged and one is unchanged):
        return key

    def steps(parts: Any) -> Steps:
        new_parts = yield from convert_entries(key, one, parts, {})
        if len(new_parts) != len(parts):
            raise ValueError("the keys of different parts would become equal")
        return new_parts

    return Stepwise(steps)


def _converted_part(plan: CarryOver, part: Part, old: Any) -> Steps:
    if type(old) is part.cls:
        return old
    assert RUNNING.moment is not None
    new = part.blank(RUNNING.moment)
    vars(new).update(part.layout.defaults(NEWEST_FORMAT))
    failures = yield from plan.fill(old, vars(new))
    for error in failures.values():
        raise error
    return new
