"""The messages for a release that does not fit the state of a datastore."""

import json
from collections.abc import Iterable
from typing import Final

from ..._classes.definition.interface import Interface
from ..._errors import WrongDirectory
from ..._model.migration_needed import MigrationNeeded
from ..state.schema import OwnSchema, Schema, own_schema
from .merging import Difference, Edit, merge
from .printed_code import (
    PLACEHOLDER,
    candidates_text,
    class_line,
    copied_module,
    marker_text,
    markers_source,
    migration_source,
)
from .renames import Rename, likely_renames
from .retired import misspelled_entries

_MAX_LISTED: Final = 5


def _listed(differences: list[Difference]) -> str:
    text = "; ".join(one.text for one in differences[:_MAX_LISTED])
    more = len(differences) - _MAX_LISTED
    return f"{text}; and {more} more" if more > 0 else text


def _retired_keyword(interface: Interface, entries: Iterable[str]) -> str:
    return f"retired={json.dumps(sorted({*interface.cls.__raftify_retired__, *entries}), ensure_ascii=False)}"


def _activation(version: int) -> str:
    return f"start every node, and run `raftify_cli version set ADDR {version}`"


def refusal(
    interface: Interface, recorded: Schema, differences: list[Difference], successor: Interface | None
) -> WrongDirectory:
    """Explains why a release does not start. `successor` is the version that has this one as its `before=`."""
    kind = interface.cls.__name__
    found = [one for one in differences if one.prevents_start]
    summary = f"the cluster's state does not match this {kind}: {_listed(found)}."
    for text in misspelled_entries(interface.cls.__raftify_retired__, differences):
        summary += f" Its {text}"

    own = own_schema(interface.cls)
    renames, marked = likely_renames(recorded, own)
    if not renames and all(one.edit is Edit.NO_DEFAULT for one in found):
        return WrongDirectory(
            f'{summary} The existing data needs a value for it, so give it a default such as `0` or `""`, a factory such '
            "as `list` or a record with such defaults, or declare it with `| None = None`"
        )
    if successor is not None:
        return WrongDirectory(
            f"{summary} It is the `before=` class of {successor.cls.__name__}, so it needs the types of the previous "
            f"release; undo these changes in {kind} and its records"
        )

    if renames:
        advice = _rename_advice(interface, renames, _obstacles(recorded, marked))
    else:
        advice = _migration_advice(interface, recorded, own)

    if all(one.to_retire for one in found):
        keyword = _retired_keyword(interface, (entry for one in found for entry in one.to_retire))
        advice += f". If you no longer need the old values, add `{keyword}` to the class {kind} instead"
    elif renames:
        advice += f". If this is no rename, migrate: {_migration_outline(interface, interface.version)}"
    elif all(one.edit is Edit.POSSIBLE_RENAME for one in found):
        advice += ". Or keep declaring the values that it lacks: an enum member can change its name and keep its value"
    return MigrationNeeded(f"{summary} {advice}")


def _obstacles(recorded: Schema, own: OwnSchema) -> list[Difference]:
    return [one for one in merge(recorded, own).differences if one.prevents_start]


def _rename_advice(interface: Interface, renames: list[Rename], remaining: list[Difference]) -> str:
    outcome = "A restart is then enough"
    if remaining:
        outcome = f"Deploy the rename first, because the other changes need more than a marker ({_listed(remaining)})"
    if any(one.has_rival for one in renames):
        outcome += ". To split a field, keep it for now, add the new ones, backfill them, and then retire it"
    return (
        f"To rename a field, keep its stored name with a marker:\n\n{markers_source(interface, renames)}\n\n{outcome}"
    )


def _migration_advice(interface: Interface, recorded: Schema, own: OwnSchema) -> str:
    return (
        "To change a type with restarts alone, add a new field, backfill it, and retire the old one. Or migrate: "
        f"{_copy_advice(interface, interface.version)}, and write:\n\n{migration_source(interface, recorded, own)}\n\n"
        f"Check `upgrade`, and supply each `{PLACEHOLDER}`. Then {_activation(interface.version + 1)}"
    )


def start_problems(recorded: Schema, own: OwnSchema, active: int) -> list[str]:
    """Returns one line for each reason why a release would not start, with advice. It needs no class."""
    renames, marked = likely_renames(recorded, own)
    problems = [f"{one.text}; {_short_advice(one, active)}" for one in _obstacles(recorded, marked)]
    if not renames:
        return problems

    found = _obstacles(recorded, own)
    markers = ", and ".join(
        f"if {one.owner}.{one.name} was {candidates_text(one)}, annotate it with `{marker_text(one)}`"
        for one in renames
    )
    return [f"{_listed(found)}; {markers}{_retiring_advice(found)}", *problems]


def _short_advice(difference: Difference, active: int) -> str:
    if difference.edit is Edit.NO_DEFAULT:
        return "give it one, or declare it with `| None = None`"
    return (
        "add a new field, backfill it and retire the old one, or keep the previous class, and write "
        f"`version={active + 1}, before=…`{_retiring_advice([difference])}"
    )


def _retiring_advice(differences: list[Difference]) -> str:
    entries = [repr(entry) for one in differences for entry in one.to_retire]
    return f". If you no longer need the old values, list {', '.join(entries)} in `retired=`" if entries else ""


def conflict_text(conflicts: list[Difference]) -> str:
    names = ", ".join(dict.fromkeys(name for one in conflicts for name in one.fields))
    return (
        f"this node's release cannot use {names}, because another release has recorded other types: "
        f"{_listed(conflicts)}. Deploy that release on this node"
    )


def possible_rename_text(differences: list[Difference]) -> str:
    return (
        f"another release has extended the schema, so this one may not start again: {_listed(differences)}. Deploy a "
        "release that has the additions of both"
    )


def uncovered_text(before: Interface, differences: list[Difference]) -> str:
    text = (
        f"the `before=` class {_full_name(before)} does not cover the recorded schema ({_listed(differences)}), so the "
        "migration would lose data; declare that in this class and its records"
    )
    if entries := [entry for one in differences for entry in one.to_retire]:
        text += f", or give it up with `{_retired_keyword(before, entries)}` in its keywords"
    return text


def unreadable_row_text(before: Interface, where: str) -> str:
    return (
        f"the `before=` class {_full_name(before)} cannot read {where}, because its type lacks a stored value, such as "
        "None; change that with `raftify_cli table set`, or allow the value in this class. `raftify_cli rehearse` lists "
        "such rows"
    )


def _full_name(interface: Interface) -> str:
    """The classes of a migration usually have the same name."""
    return f"{interface.cls.__module__}.{interface.cls.__name__}"


def _copy_advice(interface: Interface, active: int) -> str:
    return f"copy the previous release's module, with its records, to {copied_module(interface, active)}.py"


def _migration_outline(interface: Interface, active: int) -> str:
    return f"{_copy_advice(interface, active)}. Then write `{class_line(interface, active)}`, {_activation(active + 1)}"


def version_without_migration_text(interface: Interface, active: int, was_datastore: bool) -> str:
    kind = interface.cls.__name__
    text = (
        f"this node's state has version {active} of {interface.name}, but {kind} has version {interface.version} and no "
        "`before=`."
    )
    if not was_datastore:
        return f"{text} To convert the class to a datastore, {_migration_outline(interface, active)}"

    undo = "remove `version=`" if active == 1 else f"write `version={active}`"
    return (
        f"{text} If this state predates a migration that you have since removed, use a release that still has it. A "
        "datastore needs no new version for changed code, for added tables and fields, or for a rename with "
        f"StoredAs, so {undo}. To migrate the data, {_migration_outline(interface, active)}"
    )


def unconverted_text(interface: Interface) -> str:
    return (
        f"version {interface.version} of {interface.name} is not a datastore in this cluster, but "
        f"{interface.cls.__name__} is one. To convert it, {_migration_outline(interface, interface.version)}"
    )


def other_outcome_text(name: str, own_version: int, logged_version: int) -> str:
    """For a node whose migration has had another outcome than the leader's."""
    if own_version > logged_version:
        return (
            f"the upgrade of {name} to version {own_version} failed when it was activated, but has succeeded on this node, "
            "so the later changes do not fit its state. Start this node once with the release whose upgrade failed, or "
            "replace it with `raftify_cli member replace`. If the upgrade has failed only on the leader, run "
            "`raftify_cli recover` with that node's directory alone"
        )
    return (
        f"the upgrade of {name} to version {logged_version} has succeeded on the leader, but failed on this node, so the "
        "later changes do not fit its state. Fix the cause, which this node has logged, and restart it; if it stops "
        "again, replace it with `raftify_cli member replace`"
    )
