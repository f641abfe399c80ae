"""Finds the rows of tables that a command has changed in place. A table holds encoded copies, so it loses that change."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from ..._checks.mistakes.silencing import is_field_silenced
from ..._classes.definition.atomic_classes import derives_from_kit, has_parts
from ..._classes.definition.interface import Interface
from ..._classes.host.findings import Check, Finding, Findings
from ..._tables.field import TableType
from ..._tables.row_log import RowLog, RowUse
from ..._tables.typed import Table
from .object_walk import objects_in_state, objects_within

#: The check encodes each row again, so it watches only the first runs of a command that use a row.
_MAX_WATCHED_RUNS: Final = 100


class RowChecks:
    """Watches how the commands of one class version use the rows of tables. This base class watches none."""

    #: Whether any table is watched.
    has_tables = False

    def __init__(self) -> None:
        #: The rows that the running command has used.
        self.log = RowLog()
        #: The commands that are no longer watched.
        self.finished: set[str] = set()

    def after_command(self, command: str, state: Any) -> None:
        """Called when a command that has used rows has returned."""

    def count_run(self, command: str) -> None:
        """Called when a command that has used rows has raised."""


class RowCheck(RowChecks):
    """Watches the commands of one class version."""

    def __init__(self, interface: Interface, findings: Findings) -> None:
        super().__init__()
        #: The class and the name of each table with mutable rows that has no warning yet, by its name in messages.
        self._fields = {
            table.where: (cls, name)
            for _, cls, layout in interface.owners()
            for name, table in layout.tables.items()
            if issubclass(table.cls, Table) and table.has_mutable_rows and not interface.is_atomic
        }
        self.has_tables = bool(self._fields)
        self._interface = interface
        self._findings = findings
        self._runs: Counter[str] = Counter()

    def after_command(self, command: str, state: Any) -> None:
        findings = []
        with suppress(Exception):  # it runs the application's code, such as `__post_init__`
            for where in self._tables_with_lost_changes(state):
                cls, name = self._fields.pop(where)
                if not is_field_silenced(Check.ROW, cls, name):
                    findings.append(_finding(command, where, name, self._interface))
        self.count_run(command)
        self._findings.add(findings)

    def count_run(self, command: str) -> None:
        """Ends a run that has used rows, whether it has returned or raised."""
        self.log.clear()
        self._runs[command] += 1
        if self._runs[command] >= _MAX_WATCHED_RUNS:
            self.finished.add(command)

    def _tables_with_lost_changes(self, state: Any) -> set[str]:
        if self.log.lacks_writes:
            return set()

        changed = []
        for use in self._latest_uses():
            if use.declared.where in self._fields and use.is_current and (data := _changed_data(use)):
                changed.append((use, data))
        if not changed:
            return set()

        # A changed row is not lost if the command has stored it, or a copy of it, somewhere else.
        writes = [use for use in self.log.uses if use.is_write]
        read_ids = {id(use.value) for use in self.log.uses if not use.is_write}
        possible_copies = {use.data for use in writes if id(use.value) not in read_ids}
        changed_ids = {id(use.value) for use, _ in changed}
        stored = objects_within(use.value for use in writes if id(use.value) not in changed_ids)
        lost_ids = changed_ids.difference(map(id, stored))
        lost = [use for use, data in changed if id(use.value) in lost_ids and data not in possible_copies]
        if lost:
            lost_ids.difference_update(id(value) for _, value in objects_in_state(state))
        return {use.declared.where for use in lost if id(use.value) in lost_ids}

    def _latest_uses(self) -> Iterator[RowUse]:
        """Yields the uses after which the command has assigned neither that key nor that object."""
        assigned_keys, assigned_objects = set(), set()
        for use in reversed(self.log.uses):
            key = id(use.rows), use.key
            if key not in assigned_keys and id(use.value) not in assigned_objects:
                yield use
            if use.is_write:
                assigned_keys.add(key)
                assigned_objects.add(id(use.value))


def _changed_data(use: RowUse) -> bytes | None:
    """Returns the encoding of the command's object, unless that is still the stored row."""
    declared: TableType = use.declared
    try:
        data = declared.encode(use.value)
    except TypeError:  # the command has turned its copy into something else than a row
        return None

    # A row from an older class version has another encoding, even if it is unchanged.
    is_unchanged = data == use.data or data == declared.encode(declared.decode(use.data))
    return None if is_unchanged else data


def _finding(command: str, where: str, name: str, interface: Interface) -> Finding:
    problem = f"{command} changed a row of {where} without assigning it again, so the change was not stored"
    advice = (
        f"{_atomic_advice(interface)} `self.{name}[key] = row` after the change. If it should not be stored, change a "
        "copy of the row instead"
    )
    return Finding(Check.ROW, where, problem, advice, f"the declaration of {where}")


def _atomic_advice(interface: Interface) -> str:
    """Returns the start of the advice. It recommends an atomic class only where that is possible."""
    layout = interface.layout
    if layout.atomic_since is not None:
        return f"Such changes are stored once version {layout.atomic_since} is active. Until then, write"
    if has_parts(layout) or derives_from_kit(layout):
        return "A Table holds copies of its values. Write"
    return (
        "Declare the class with `atomic=True`, which stores such changes, or with `atomic=Since(…)` in a new version if "
        "it is deployed. Otherwise write"
    )
