"""The command `raftify_cli rehearse`: a real log, applied by the program that is about to be
deployed."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import click

from . import _arguments, _options, _render
from ._exit import CliError, InvalidUsage
from ._persisted import report


@click.command(short_help="Replay a real log against new code before you deploy it.")
@click.argument("directory", metavar="DIR", callback=_arguments.path)
@click.option("--store", required=True, metavar="MODULE:CLASS", help="State machine that is about to be deployed.")
@click.option(
    "--against", metavar="MODULE:CLASS", help="State machine that is currently deployed, to compare results with."
)
@_options.output_option
def rehearse(directory: str, store: str, against: str | None, output: str | None) -> None:
    """Replay the snapshot and log in DIR, the directory of one node, against code that you are about to deploy, and
    report the first command whose outcome differs.

    With --against, the new code is compared with the deployed code. It is always compared with itself in a second
    process, with a different clock and set order. If the class has a new version, the upgrade is tested on the final
    state.

    To use code from another directory, give its file: `--against ../before/bank.py:Accounts`. Nothing is written to
    DIR, and the node may be running.
    """
    from ..testing._process import ProcessFailed
    from ..testing._rehearsal import rehearse

    report(directory, 0, 0)  # names a wrong directory
    try:
        found = rehearse(Path(directory), store, against)
    except ProcessFailed as error:
        raise InvalidUsage(error.reason) from error
    difference, first = found.difference, found.first_raised
    if _render.wants_json(output):
        told = asdict(found)
        told["first_raised"] = None if first is None else {"index": first[0], "text": first[1]}
        _render.print_json(told)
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
