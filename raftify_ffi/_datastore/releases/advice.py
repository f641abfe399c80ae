"""The messages for a release that does not fit the state of a datastore."""

import json
from collections.abc import Iterable
from typing import Final

from ..._classes.definition.interface import Interface
from ..._errors import WrongDirectory
from ..._model.migration_needed import MigrationNeeded
from ..state.schema import Schema
from .merging import Difference, Edit
from .migration_source import PLACEHOLDER, class_line, migration_source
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
    edits = {one.edit for one in found}
    summary = f"the cluster's state does not match this {kind}: {_listed(found)}."
    for text in misspelled_entries(interface.cls.__raftify_retired__, differences):
        summary += f" Its {text}"

    if edits == {Edit.NO_DEFAULT}:
        return WrongDirectory(
            f'{summary} The existing data needs a value for it, so give it a default such as `0` or `""`, or declare it '
            "with `| None = None`"
        )
    if successor is not None:
        return WrongDirectory(
            f"{summary} It is the `before=` class of {successor.cls.__name__}, so it needs the types of the previous "
            f"release; undo these changes in {kind} and its records"
        )

    paragraphs = [
        f"{summary} To keep the values, migrate them. Replace the first line of the class, and any `upgrade`, with this:",
        migration_source(interface, recorded),
        f"Check `upgrade`, and supply any value that is `{PLACEHOLDER}`. Then {_activation(interface.version + 1)}.",
    ]
    if all(one.to_retire for one in found):
        keyword = _retired_keyword(interface, (entry for one in found for entry in one.to_retire))
        paragraphs[-1] += f" If you no longer need the old values, add `{keyword}` to the class {kind} instead."
    elif edits == {Edit.POSSIBLE_RENAME}:
        paragraphs[-1] += " If this is no rename, keep declaring what it lacks instead."
    return MigrationNeeded("\n\n".join(paragraphs).removesuffix("."))


def short_advice(difference: Difference, active: int) -> str:
    """Says how to get a release started that has this difference."""
    if difference.edit is Edit.NO_DEFAULT:
        return "give it one, or declare it with `| None = None`"
    text = f"keep the previous class, and write `version={active + 1}, before=…`"
    if difference.to_retire:
        text += (
            f". If you no longer need the old values, list {', '.join(map(repr, difference.to_retire))} in `retired=`"
        )
    return text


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
    kind = before.cls.__name__
    text = (
        f"{kind} does not cover the recorded schema ({_listed(differences)}), so the migration would lose data; declare "
        f"that in {kind} and its records"
    )
    if entries := [entry for one in differences for entry in one.to_retire]:
        text += f", or give it up with `{_retired_keyword(before, entries)}` in the class {kind}"
    return text


def _migration_outline(interface: Interface, active: int) -> str:
    kind = interface.cls.__name__
    version = f", version={active}" if active > 1 else ""
    return (
        f"keep the previous class and its records, rename it to {kind}V{active}, and add `name={json.dumps(interface.name)}"
        f"{version}` to its keywords. Then write `{class_line(interface, active)}`, {_activation(active + 1)}"
    )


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
        f"datastore needs no new version for changed code, or for added tables and fields, so {undo}. For a rename or "
        f"another change of type, {_migration_outline(interface, active)}"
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
