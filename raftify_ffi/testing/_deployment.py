"""What `rehearse` finds out about a datastore: whether a restart is enough, and whether the release reads every row."""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from .._apply.replies import text_of
from .._bridge.recording import Recording
from .._errors import WrongDirectory
from .._replicated.datastore.advice import short_advice
from .._replicated.datastore.machine import DatastoreMachine
from .._replicated.datastore.merging import as_recorded, merge
from .._replicated.datastore.retired import misspelled_entries
from .._replicated.datastore.stored_schemas import stored_schema
from ._describe import Described

_MAX_LISTED_ROWS: Final = 5


class Deployment(msgspec.Struct):
    """How a release of a datastore fits the previous one, or its data."""

    #: The differences in stored types that need no migration.
    changes: list[str] = []
    #: Why the release must not be deployed. A text may have several lines.
    problems: list[str] = []
    #: The version that must be activated after the restart, or 0.
    activation: int = 0
    #: How many rows were decoded, or None without data.
    rows: int | None = None
    #: How many rows and other values could not be decoded, and the errors of the first ones.
    unreadable: int = 0
    unreadable_examples: list[str] = []
    warnings: list[str] = []


def compare_releases(new: Described, old: Described, active: int) -> Deployment | None:
    """Assumes that the old release's types are the recorded ones. None unless `active` is a datastore in the new one."""
    own = new.stored_types.get(active)
    newest = max(new.versions)
    if own is None and active not in new.versions and min(new.versions) in new.stored_types:
        return Deployment(problems=[_unsupported_text(active, newest)])
    if own is None or active not in old.versions:
        return None
    if (previous := old.stored_types.get(active)) is None:
        advice = f"keep the previous class, and write `version={active + 1}, before=…`"
        return Deployment(problems=[f"{own.class_name} has become a datastore; {advice}"])

    differences = merge(as_recorded(previous.schema), own).differences
    found = Deployment(activation=newest if newest > active else 0)
    for one in differences:
        if one.prevents_start:
            found.problems.append(f"{one.text}; {short_advice(one, active)}")
        elif found.activation and one.loses_data:
            found.problems.append(f"{one.text}; the `before=` class must declare it, or the migration would lose data")
        else:
            found.changes.append(one.text)

    found.problems += [text for version, text in new.obstacles.items() if version > active]
    found.warnings = [
        f"retired= no longer lists {entry!r}, which the cluster may still have; rehearse with a node's directory too"
        for entry in sorted(previous.retired - own.retired)
    ]
    found.warnings += misspelled_entries(own.retired, differences)
    return found


def _unsupported_text(active: int, newest: int) -> str:
    if active > newest:
        return f"version {active} is active, but this release has version {newest}; an activation cannot be undone"
    return (
        f"version {active} is active, but this release has no class for it; keep version {active} if a restart is enough, "
        "and otherwise name the previous class with `before=`"
    )


def check_directory(machine: DatastoreMachine, recording: Recording) -> Deployment | None:
    """Returns a result only if a node would be refused before its replay."""
    try:
        if (stored := stored_schema(recording)) is not None:
            machine.check_stored(stored)
    except WrongDirectory as error:
        return Deployment(problems=[str(error)])
    return None


def check_data(machine: DatastoreMachine) -> Deployment:
    """Finishes the start of a machine that has replayed its log, and decodes its state."""
    try:
        machine.finish_start()
    except WrongDirectory as error:
        return Deployment(problems=[str(error)])

    newest = max(machine.declared)
    found = Deployment(activation=newest if newest > machine.interface.version else 0)
    if not machine.interface.is_datastore:
        return found

    found.changes = [one.text for one in machine.compatibility.differences]
    found.warnings = machine.compatibility.misspelled_entries()
    found.rows = sum(len(getattr(machine.state, name)) for name in machine.interface.layout.tables)
    for text in _decoding_errors(machine):
        found.unreadable += 1
        if found.unreadable <= _MAX_LISTED_ROWS:
            found.unreadable_examples.append(text)
    return found


def _decoding_errors(machine: DatastoreMachine) -> Iterator[str]:
    layout, state = machine.interface.layout, machine.state
    for name in layout.fields:
        where = f"{type(state).__name__}.{name}"
        if name not in layout.tables:
            if error := _error_of(getattr, state, name):
                yield f"{where}: {error}"
            continue

        table = getattr(state, name)
        for key, data in table.entries():
            if error := _error_of(table.label, key):
                yield f"a key of {where}: {error}"
            elif error := _error_of(table.declared.decode, data):
                yield f"{where}{table.label(key)}: {error}"


def _error_of(decode: Callable[..., Any], *arguments: Any) -> str:
    try:
        decode(*arguments)
    except Exception as error:  # `__post_init__` may raise anything
        return text_of(error)
    return ""
