"""The command `raftify_cli rehearse`: checks a release that is about to be deployed, with or without a real log."""

from pathlib import Path
from typing import Any, Final

import click

from .._errors import WrongDirectory
from . import _arguments, _options, _render
from ._exit import CliError, InvalidUsage
from ._persisted import report
from ._rehearsal_reports import activation_lines, check_replay, replay_as_json, report_deployment
lazy from ..testing._process import ProcessFailed
lazy from ..testing._rehearsal import Rehearsal, Review

_NOTHING_TO_COMPARE: Final = "give the directory of a node, or compare two Replicated classes with --against"


@click.command(short_help="Check new code before you deploy it, with or without a real log.")
@click.argument("directory", metavar="[DIR]", required=False, callback=_arguments.path)
@click.option("--store", required=True, metavar="MODULE:CLASS", help="State machine that is about to be deployed.")
@click.option("--against", metavar="MODULE:CLASS", help="State machine that is currently deployed, to compare with.")
@click.option("--accept-code", metavar="HASH", help="Accept the changed commands, as the setting accept_code does.")
@_options.output_option
def rehearse(
    directory: str | None, store: str, against: str | None, accept_code: str | None, output: str | None
) -> None:
    """Check code that you are about to deploy.

    Without DIR, list the edits between the source of --store and --against, and the markers that they need. The exit
    code is 1 if a marker is missing. This cannot tell what an edit does, so also run it with DIR.

    With DIR, the directory of one node, also replay its snapshot and log. The exit code is then 1 if a command's outcome
    differs, or a node would stop. With --against, the new code is compared with the deployed code. It is always compared with itself in a second
    process, with a different clock and set order. If the class has a new version, the upgrade is tested on the final
    state.

    For a datastore, say whether a restart is enough. The exit code is 1 if the release lacks a migration that it needs.
    Without DIR, it is also 1 if the release removes a value that rows may have. With DIR, decode every row instead; the exit
    code is 1 if one cannot be decoded, or breaks a unique index. DIR may also be a backup.

    Warnings go to stderr, and do not change the exit code. They name the mistakes that a node would warn about in the
    replayed commands and the activation.

    To use code from another directory, give its file: `--against ../before/bank.py:Accounts`. Nothing is written to
    DIR, and the node may be running.
    """
    from ..testing._rehearsal import load, rehearse, review, review_datastore

    if directory is None and against is None:
        raise InvalidUsage(_NOTHING_TO_COMPARE)
    if directory is not None and not Path(directory).exists():
        raise InvalidUsage(
            f"{directory}: no such directory or file; pass a node's directory, such as ./logs/node-1, or a backup from "
            "`raftify_cli snapshot save`"
        )
    if directory is not None and not Path(directory).is_file():
        report(directory, 0, 0)  # names a wrong directory

    try:
        new, old = load(store, against)
        found = None if directory is None else rehearse(Path(directory), new, old)
    except ProcessFailed as error:
        raise InvalidUsage(error.reason) from error
    except WrongDirectory as error:  # a file that is not a backup
        raise InvalidUsage(str(error)) from error

    for warning in (*new.described.warnings, *(found.warnings if found else ())):
        _render.line(f"warning: {warning}", err=True)

    active = found.version if found else 0
    compared = None if old is None else review_datastore(new.described, old.described, active)
    if compared is not None or (found is not None and _is_about_datastore(found)):
        return report_deployment(compared, found, output)

    changes = None
    if old is not None:
        changes = review(new.described, old.described, accept_code, active)
    if changes is not None and not _render.wants_json(output):
        _print_changes(changes)

    if found is not None:
        _report_replay(found, changes, against, output)
    elif changes is not None:
        _report_changes(changes, output)
    else:
        raise InvalidUsage(_NOTHING_TO_COMPARE)


def _is_about_datastore(found: Rehearsal) -> bool:
    """Until its conversion, the class is still deterministic."""
    return found.deployment is not None and (found.deployment.rows is not None or bool(found.deployment.problems))


def _print_changes(changes: Review) -> None:
    _print([f"source: {edit}" for edit in changes.edits])
    _print([f"ok: {one}" for one in changes.marked])
    _print([f"unmarked: {one}" for one in changes.problems])


def _print(lines: list[str]) -> None:
    for line in lines:
        click.echo(_render.printable(line))


def _notes(changes: Review | None, found: Rehearsal | None) -> list[str]:
    """Returns what this run could not check, and what its exit code does not tell."""
    notes = []
    if found is not None and not found.commands:
        notes.append(
            "The log has no commands to replay. Use the directory of a node that has applied some since its last snapshot."
        )
    if changes is None:
        return notes

    if changes.shared_modules:
        names = ", ".join(f"`{name}`" for name in changes.shared_modules)
        notes.append(f"Both releases use the same copy of {names}, so no edit there can show.")
    notes += [f"`{name}` cannot be inspected, so it may lack a marker." for name in changes.uninspected]
    if changes.has_other_values and not changes.edits:
        notes.append("The source is the same, but a command may use a value that differs, such as a setting.")
    if changes.unknown_source:
        notes.append(f"The source cannot be compared, because {changes.unknown_source}.")

    if found is None and (changes.edits or changes.unknown_source or changes.has_other_values):
        notes.append(
            "Only a replay shows whether the commands behave as before. Besides this check, run one "
            "with the directory of a running node: raftify_cli rehearse DIR --store … --against …"
        )
    if found is None or found.difference is not None:
        return notes

    if changes.edits:
        notes.append("This covers only the calls in the log, so run `raftify_cli verify` after the first node too.")
    if changes.problems:
        note = "A marker is missing, so this release starts only after all nodes have stopped gracefully, if at all."
        if changes.accept_code:
            note += f' If the commands behave as before, set accept_code="{changes.accept_code}".'
        notes.append(note)
    return notes


def _changes_as_json(changes: Review) -> dict[str, Any]:
    return {
        "marked": [one.text for one in changes.marked],
        "unmarked": [str(one) for one in changes.problems],
        "accept_code": changes.accept_code,
        "edits": changes.edits,
    }


def _report_changes(changes: Review, output: str | None) -> None:
    notes = _notes(changes, None)
    if _render.wants_json(output):
        _render.print_json(_changes_as_json(changes) | {"notes": notes})
        for one in changes.problems:  # for the log of a CI job
            _render.line(f"unmarked: {one}", err=True)
    else:
        _print(notes if changes.problems else ["No marker is missing.", *notes])

    if changes.accept_code:
        raise CliError(
            "a marker is missing. If the commands behave as before, pass --accept-code "
            f'{changes.accept_code}, and set accept_code="{changes.accept_code}" on the nodes. To deploy with downtime, '
            f"use downtime-{changes.accept_code}"
        )
    if changes.problems:
        raise CliError("a marker is missing")


def _report_replay(found: Rehearsal, changes: Review | None, against: str | None, output: str | None) -> None:
    difference, first = found.difference, found.first_raised
    if _render.wants_json(output):
        told = replay_as_json(found) | {"notes": _notes(changes, found)}
        _render.print_json(told if changes is None else told | _changes_as_json(changes))
    else:
        begin = f"the snapshot at index {found.snapshot_index} and " if found.snapshot_index else ""
        lines = [f"{begin}{found.commands} commands, {found.refused} of them refused"]
        if first is not None:
            lines.append(f"{found.raised} raised another exception, the first at index {first[0]}: {first[1]}")
        if not found.compared_states and difference is None:
            lines.append("The two state machines encode their snapshots differently, so only results were compared.")
        lines += activation_lines(found)
        if difference is None and found.commands:
            lines.append(f"All outcomes are identical{' in both state machines' if against else ' in each process'}.")
        _print(lines + _notes(changes, found))
    check_replay(found)


COMMANDS = (rehearse,)
