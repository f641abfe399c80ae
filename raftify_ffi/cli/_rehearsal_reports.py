"""What `rehearse` reports about a replay, and about the release of a datastore."""

from dataclasses import asdict, replace
from typing import Any

import click

from . import _render
from ._exit import CliError
lazy from .._machine.deployment import Deployment
lazy from ..testing._rehearsal import Rehearsal


def replay_as_json(found: Rehearsal) -> dict[str, Any]:
    first = found.first_raised
    told = asdict(replace(found, deployment=None))
    del told["warnings"], told["deployment"]  # they are reported separately
    told["first_raised"] = None if first is None else {"index": first[0], "text": first[1]}
    return told


def activation_lines(found: Rehearsal) -> list[str]:
    lines = []
    if found.newest > found.version and not found.not_upgraded:
        lines.append(f"Version {found.newest} can be activated on this state; the active version is {found.version}.")
    if found.activation_peak_memory is not None:
        lines.append(
            f"The activation took {found.activation_seconds:.1f} s, with a peak of "
            f"{_render.size_text(found.activation_peak_memory)} of memory. A node also needs memory for its buffers."
        )
    return lines


def check_replay(found: Rehearsal) -> None:
    """Raises `CliError` if the replay or the activation has failed."""
    if (difference := found.difference) is not None:
        where = (
            f"the command at index {difference.index}, {difference.command},"
            if difference.index
            else "the initial state"
        )
        raise CliError(f"{where} has a different outcome: {difference.text}")
    if found.not_upgraded:
        raise CliError(f"version {found.newest} cannot be activated on this state: {found.not_upgraded}")


def report_deployment(compared: Deployment | None, found: Rehearsal | None, output: str | None) -> None:
    """`compared` is from the previous release, and `found` from the data. At least one of them has a `Deployment`."""
    of_data = None if found is None else found.deployment
    deployment = of_data or compared
    assert deployment is not None
    problems = deployment.problems or ([] if compared is None else compared.problems)
    has_replay_failed = found is not None and bool(found.difference or found.not_upgraded)
    is_deployable = not (
        problems or deployment.removed_values or deployment.unreadable or deployment.duplicates or has_replay_failed
    )

    for warning in deployment.warnings:
        _render.line(f"warning: {warning}", err=True)

    if _render.wants_json(output):
        told = {
            "restart_is_enough": is_deployable and not deployment.activation,
            "changes": deployment.changes,
            "problems": problems,
            "removed_values": deployment.removed_values,
            "version_to_activate": deployment.activation or None,
            "rows": deployment.rows,
            "unreadable": deployment.unreadable,
            "unreadable_examples": deployment.unreadable_examples,
            "duplicates": deployment.duplicates or None,
        }
        _render.print_json(told if found is None else replay_as_json(found) | told)
    else:
        lines = _data_lines(deployment) + ([] if found is None or problems else activation_lines(found))
        for line in [*lines, _verdict(deployment)] if is_deployable else lines:
            click.echo(_render.printable(line))

    for line in "\n".join(problems).splitlines():  # source code must keep its lines
        _render.line(line, err=True)
    if problems:
        raise CliError("a restart is not enough: nodes would not start or migrate with this release")
    if deployment.removed_values:
        raise CliError(
            f"calls would fail at every row that still has a removed value: {'; '.join(deployment.removed_values)}. Keep "
            "the value, or replace it in every row, and then rehearse with a backup or a node's directory"
        )
    if deployment.unreadable:
        raise CliError(
            f"this release cannot decode {deployment.unreadable:,} of the stored values, so calls that read them would "
            f"fail. The first is {deployment.unreadable_examples[0]}"
        )
    if deployment.duplicates:
        raise CliError(f"looking up a duplicate value would fail: {deployment.duplicates}")
    if found is not None:
        check_replay(found)


def _data_lines(deployment: Deployment) -> list[str]:
    lines = [f"ok: {change}" for change in deployment.changes]
    lines += [f"unreadable: {error}" for error in deployment.unreadable_examples]
    if deployment.rows is not None and not deployment.unreadable:
        lines.append(f"Every row was decoded ({deployment.rows:,} in all).")
    return lines


def _verdict(deployment: Deployment) -> str:
    if not deployment.activation:
        return "A restart is enough."
    return (
        "A restart is not enough, because this release has a migration. Restart every node, and then run: raftify_cli "
        f"version set ADDR {deployment.activation}"
    )
