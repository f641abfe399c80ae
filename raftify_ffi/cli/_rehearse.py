"""The command `raftify_cli rehearse`: checks a release that is about to be deployed, with or without a real log."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from . import _arguments, _options, _render
from ._exit import CliError, InvalidUsage
from ._persisted import report

if TYPE_CHECKING:
    from ..testing._rehearsal import Rehearsal, Review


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

    Without DIR, list each difference between the classes of --store and --against, with what to write for it. The exit
    code is 1 if a marker is missing.

    With DIR, the directory of one node, also replay its snapshot and log. The exit code is then 1 if a command's outcome
    differs, or a node would stop. With --against, the new code is compared with the deployed code. It is always compared with itself in a second
    process, with a different clock and set order. If the class has a new version, the upgrade is tested on the final
    state.

    To use code from another directory, give its file: `--against ../before/bank.py:Accounts`. Nothing is written to
    DIR, and the node may be running.
    """
    from ..testing._process import ProcessFailed
    from ..testing._rehearsal import rehearse, review

    try:
        found = None
        if directory is not None:
            report(directory, 0, 0)  # names a wrong directory
            found = rehearse(Path(directory), store, against)
        changes = None if against is None else review(store, against, accept_code, found.version if found else 0)
    except ProcessFailed as error:
        raise InvalidUsage(error.reason) from error

    if changes is not None and not _render.wants_json(output):
        _print_changes(changes)
    if found is not None:
        _report_replay(found, changes, against, output)
    elif changes is not None:
        _report_changes(changes, output)
    else:
        raise InvalidUsage("give the directory of a node, or compare two Replicated classes with --against")


def _print_changes(changes: Review) -> None:
    lines = [f"ok: {one}" for one in changes.marked] + [f"unmarked: {one}" for one in changes.problems]
    for line in lines:
        click.echo(_render.printable(line))


def _changes_as_json(changes: Review) -> dict[str, Any]:
    return {
        "marked": [one.text for one in changes.marked],
        "unmarked": [str(one) for one in changes.problems],
        "accept_code": changes.accept_code,
    }


def _report_changes(changes: Review, output: str | None) -> None:
    if _render.wants_json(output):
        _render.print_json(_changes_as_json(changes))
        for one in changes.problems:  # for the log of a CI job
            click.echo(_render.printable(f"unmarked: {one}"), err=True)
    elif not changes.problems:
        click.echo("No marker is missing.")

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
        told = asdict(found)
        told["first_raised"] = None if first is None else {"index": first[0], "text": first[1]}
        _render.print_json(told if changes is None else told | _changes_as_json(changes))
    else:
        begin = f"the snapshot at index {found.snapshot_index} and " if found.snapshot_index else ""
        lines = [f"{begin}{found.commands} commands, {found.refused} of them refused"]
        if first is not None:
            lines.append(f"{found.raised} raised another exception, the first at index {first[0]}: {first[1]}")
        if not found.compared_states:
            lines.append("The two state machines encode their snapshots differently, so only results were compared.")
        if found.newest > found.version and not found.not_upgraded:
            lines.append(
                f"Version {found.newest} can be activated on this state; the active version is {found.version}."
            )
        if difference is None:
            lines.append(f"All outcomes are identical{' in both state machines' if against else ' in each process'}.")
        _render.console().print("\n".join(map(_render.printable, lines)), markup=False)
    if difference is not None:
        where = (
            f"the command at index {difference.index}, {difference.command},"
            if difference.index
            else "the initial state"
        )
        raise CliError(f"{where} has a different outcome: {difference.text}")
    if found.not_upgraded:
        raise CliError(f"version {found.newest} cannot be activated on this state: {found.not_upgraded}")


COMMANDS = (rehearse,)
