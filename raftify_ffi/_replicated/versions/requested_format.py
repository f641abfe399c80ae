"""Derives the library format that a class requests from its markers (`format_markers.py`).

A cluster cannot roll back past its format. So a class always requests only what it needs (`requested_format`). What merely
may improve it (`optional_format`) comes with a new cluster, or with the next version, as does any code that can rely on it.
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from ..codec.annotations import Kind
from ..codec.exact_models import has_inexact_models
from ..codec.records import mixes_slots_and_dict
from ..codec.type_info import slow_patterns_in
from ..definition.interface import ALARM_HANDLER, Interface
from ..definition.layout import Layout
from ..definition.replicated import layout_of, versions_of
from ..definition.upgrades import has_upgrade
from ..formats import (
    CARRY_OVER_FORMAT,
    CLASS_DEFAULT_FORMAT,
    CLASS_FORMAT,
    EXACT_MODEL_FORMAT,
    EXTRA_TYPES_UPGRADE_FORMAT,
    INACTIVE_ROW_FIELD_FORMAT,
    LINEAR_PATTERN_FORMAT,
    MIXED_SLOTS_FORMAT,
    NAN_ALARM_FORMAT,
    NO_FORMAT,
    PRICED_MODELS_FORMAT,
    SHORT_BOUND_FORMAT,
    TOUCHED_FIELDS_FORMAT,
    ZONED_ROW_FORMAT,
)
from ..table.typed import Table
from .class_checks import warnings_of
from .preflight import may_use_carry_over, needs_carry_over, obstacles


def requested_format(cls: type[Any]) -> int:
    """Returns the newest library format that changes any version of the class, or any of its parts."""
    versions = [interface for _, interface in sorted(versions_of(cls).items())]
    classes = {interface.cls for interface in versions}
    marked = {format for one in classes for format in _marked_formats(one, layout_of(one))}
    # Release 0.2.0 rejects every such version, so the log may have activated it without effect.
    if any(map(warnings_of, versions[1:])):
        marked.add(EXTRA_TYPES_UPGRADE_FORMAT)
    if any(needs_carry_over(old, new) for old, new in pairwise(versions)):
        marked.add(CARRY_OVER_FORMAT)
    return max({CLASS_FORMAT, *marked} - {NO_FORMAT})


def optional_format(cls: type[Any]) -> int:
    """Returns the newest library format from which the class may gain, although it works without it, or 1."""
    classes = {interface.cls for interface in versions_of(cls).values()}
    return max((format for one in classes for format in _optional_formats(one, layout_of(one))), default=1)


def activation_formats(cls: type[Any]) -> dict[int, int]:
    """Maps each version whose activation may need or bring a newer library format to that format."""
    versions = [interface for _, interface in sorted(versions_of(cls).items())]
    optional = optional_format(cls)
    formats = {new.version: max(_format_to_activate(old, new), optional) for old, new in pairwise(versions)}
    return {version: format for version, format in formats.items() if format > 1}


def _format_to_activate(old: Interface, new: Interface) -> int:
    is_migration = old.cls is not new.cls
    if (is_migration or new.has_hooks) and EXACT_MODEL_FORMAT in _marked_formats(new.cls, new.layout):
        return EXACT_MODEL_FORMAT

    only_carries_over = is_migration and not has_upgrade(new.cls)
    may_convert_tables = is_migration and _table_types(old) != _table_types(new)
    is_atomic_migration = is_migration and new.is_atomic  # older formats cannot undo `upgrade`
    if new.has_hooks or only_carries_over or may_convert_tables or is_atomic_migration or may_use_carry_over(old, new):
        return TOUCHED_FIELDS_FORMAT
    if warnings_of(new) or _may_build_zones(old, new):
        return EXTRA_TYPES_UPGRADE_FORMAT
    return 1


def activation_obstacles(cls: type[Any]) -> dict[int, str]:
    """Maps each version that must not be activated to the reason."""
    versions = [interface for _, interface in sorted(versions_of(cls).items())]
    return {new.version: text for old, new in pairwise(versions) if (text := next(obstacles(old, new), ""))}


def _has_times_in_rows(interface: Interface) -> bool:
    return any(field.table.has_times for field in interface.fields.values() if field.table)


def may_move_zones_to_rows(old: Interface, new: Interface) -> bool:
    """Whether an activation before `ZONED_ROW_FORMAT` could drop the named zones that the state has."""
    can_move_data = old.cls is not new.cls or new.has_hooks
    return can_move_data and bool(_plain_fields_with_times(old)) and _has_times_in_rows(new)


def replaces_field_with_times(old: Interface, new: Interface) -> bool:
    """Whether an activation removes a field that can hold named zones, or turns it into a table."""
    return not _plain_fields_with_times(old) <= _plain_fields_with_times(new)


def _plain_fields_with_times(interface: Interface) -> set[str]:
    return {name for name, field in interface.fields.items() if field.table is None and field.own.times}


def _table_types(interface: Interface) -> dict[str, Any]:
    tables = {name: field.table for name, field in interface.fields.items() if field.table}
    return {name: table.as_dict for name, table in tables.items() if issubclass(table.cls, Table)}


def _may_build_zones(old: Interface, new: Interface) -> bool:
    return old.cls is not new.cls and any(field.kind.times for field in new.fields.values())


def _handles_own_alarms(cls: type[Any]) -> bool:
    """Returns whether the application overrides the `on_alarm` of `Timed`, or of a part of the kit."""
    are_ours = [base.__module__.startswith("raftify_ffi.") for base in cls.__mro__ if ALARM_HANDLER in vars(base)]
    return any(are_ours) and not all(are_ours)


def _marked_formats(cls: type[Any], layout: Layout) -> Iterator[int]:
    yield from (vars(base).get("__raftify_format__", 1) for base in cls.__mro__)
    yield from (added.format for added in layout.added.values())
    for formats in (*layout.removed.values(), *layout.formats.values()):
        yield from (formats.start, formats.stop)
    if any(issubclass(table.cls, Table) and table.has_objects for table in layout.tables.values()):
        yield INACTIVE_ROW_FIELD_FORMAT
    if any(has_inexact_models(kind) for name, kind in layout.fields.items() if name not in layout.tables):
        yield EXACT_MODEL_FORMAT
    if any(mixes_slots_and_dict(record) for kind in _arguments_of(layout) for _, record in kind.classes):
        yield MIXED_SLOTS_FORMAT
    for part in layout.parts.values():
        if part.key is not None and part.layout.class_defaults(part.cls):
            yield CLASS_DEFAULT_FORMAT
        yield from _marked_formats(part.cls, part.layout)


def _optional_formats(cls: type[Any], layout: Layout) -> Iterator[int]:
    tables = [table for table in layout.tables.values() if issubclass(table.cls, Table)]
    if any(table.has_times for table in tables):
        yield ZONED_ROW_FORMAT
    if any(table.had_strict_bounds for table in tables):
        yield SHORT_BOUND_FORMAT
    if any(command.repeats_models for command in layout.commands.values()):
        yield PRICED_MODELS_FORMAT
    if any(slow_patterns_in(kind.info) for kind in _arguments_of(layout) if kind.models):
        yield LINEAR_PATTERN_FORMAT
    if _handles_own_alarms(cls):
        yield NAN_ALARM_FORMAT
    for part in layout.parts.values():
        yield from _optional_formats(part.cls, part.layout)


def _arguments_of(layout: Layout) -> list[Kind]:
    return [kind for command in layout.commands.values() for kind in command.kinds.values()]
