"""The commands `verify`, `repair` and `acknowledge`, which compare the members' states and handle differences."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from typing import Final

import click

from .._errors import RaftTimeout
from . import _cluster, _differences, _options, _render, _stalls, _status
from ._exit import CliError, ExitCode, InvalidUsage, one_line
from ._node_status import NodeStatus, node_status
from ._progress import Progress
lazy from .._client.client import RaftServiceClient
lazy from .._model.digests import CheckProgress, RepairStatus

_BACKUP_PATTERN: Final = "backups/before-repair-{index}.snapshot"

work_timeout_option = _options.timeout_with_help(
    "How long to wait for the nodes to answer. The work itself has no time limit."
)


def cluster_view(addr: str, timeout: float) -> tuple[_status.View, NodeStatus]:
    """Returns the members' statuses, and the one that describes the cluster best. Raises if there is no leader."""
    view = _status.view_of(addr, timeout)
    newest = view.member_status()
    if newest.leader_id is None:
        raise CliError(f"nothing was done: {view.judge()[1]}", ExitCode.UNHEALTHY)
    return view, newest


def follow[T](addr: str, what: str, timeout: float, call: Callable[[RaftServiceClient], Awaitable[T]]) -> T:
    """Makes a call that lasts as long as the cluster works on it."""
    try:
        return _cluster.change(
            addr, timeout, lambda client: _stalls.with_stall_warnings(client, what, call(client), timeout)
        )
    except RaftTimeout as error:
        if not error.committed:
            raise
        raise CliError(one_line(error), ExitCode.UNHEALTHY) from error  # the call has no timeout, so it was blocked


@click.command(short_help="Compare the states of all members now.")
@_options.any_node
@work_timeout_option
@_options.sentence_option
def verify(addr: str, timeout: float, output: str) -> None:
    """Compare the whole state of every member now, at full speed. The cluster keeps serving meanwhile.

    The exit code is 0 if all states are equal, and 5 if they differ or a member could not be compared.
    """
    view, newest = cluster_view(addr, timeout)
    # The states may be equal only because the wrong one has replaced the others.
    for text in _differences.replaced(view.statuses):
        _render.line(f"warning: {text}", err=True)
    if len(newest.members) == 1:
        _render.say(output, "the cluster has one member, so there is nothing to compare", {"equal": True})
        return

    with Progress() as progress:

        def show(running: CheckProgress) -> None:
            progress.show(f"comparing states: {running.progress:.0%}, {running.slices} slices")

        result = follow(addr, "comparison", timeout, lambda client: client.verify(on_progress=show))
    facts = dataclasses.asdict(result)
    differences = [_differences.describe(one) for one in result.differences]
    # A member leaves the pass after its first difference, which needs no second explanation.
    differing = {node for one in result.differences for group in one.groups for node in group}
    skipped = [
        f"node {node} was not compared: {reason}"
        for node, reason in sorted(result.last.skipped.items() if result.last else ())
        if node not in differing
    ]
    if output == "json":
        _render.print_json({"equal": not differences and not skipped, **facts})
    else:
        for text in (*differences, *skipped):
            _render.line(text)
        if result.last and not differences and len(result.last.compared) > 1:
            _render.line(f"the states of {_differences.nodes(result.last.compared)} are equal")
    if not differences and not skipped:
        return

    statuses = _status.view_of(addr, timeout).statuses
    canaries, outvoted = _differences.canaries(statuses), _differences.outvoted(statuses)
    if canaries or (outvoted and not differences):
        raise CliError(". ".join((canaries | outvoted).values()), ExitCode.UNHEALTHY)
    if differences:
        held = f", and the majority has outvoted {_differences.nodes(sorted(outvoted))}" if outvoted else ""
        command = _differences.repair_command(newest.addr)
        raise CliError(f"the members' states differ{held}. {_differences.REPAIR_ADVICE}: {command}", ExitCode.UNHEALTHY)
    raise CliError(f"{skipped[0]}; run verify again once it is available", ExitCode.UNHEALTHY)


@click.command(short_help="Replace every member's state with that of one node.")
@_options.any_node
@click.option(
    "--from", "source", type=_options.node_id_type, required=True, metavar="NODE", help="The id of the node to keep."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@work_timeout_option
@_options.sentence_option
def repair(addr: str, source: int, yes: bool, timeout: float, output: str) -> None:
    """Replace the state of every other member with that of node NODE.

    Each of them first saves its own state as a backup in its data directory. A member that is unavailable does so
    when it returns. Writes may pause during the repair. Ctrl-C stops the waiting, but not a repair that has started.
    """
    view, newest = cluster_view(addr, timeout)
    members = newest.members
    if source not in members:
        raise InvalidUsage(f"node {source} is not a member; --from must name one of {_differences.nodes(members)}")
    is_outvoted = source in _differences.outvoted(view.statuses)
    if members == [source] and not is_outvoted:
        raise InvalidUsage(f"node {source} is the only member, so there is nothing to repair")
    source_addr = next((status.addr for status in view.statuses if status.node_id == source), None)
    if source_addr is None:
        raise CliError(f"node {source} does not answer; start it, or choose another node", ExitCode.NO_CONNECTION)
    others = [node for node in members if node != source]
    is_invalid = source in _differences.canaries(view.statuses)
    if is_invalid:
        _render.line(f"warning: a new release has made the state of node {source} differ from the majority's", err=True)
    if is_outvoted:
        _render.line(f"warning: the majority has outvoted the state of node {source}", err=True)
    if others and not yes:
        _confirm(newest, source, others)
    # A source that cannot take a snapshot would pause the whole cluster, so find that out first. A canary, or a
    # node that waits for an earlier repair, takes none until this repair has begun.
    source_status = asyncio.run(node_status(source_addr, timeout))
    if not is_invalid and not source_status.is_in_repair:
        asyncio.run(_stalls.wait_until_caught_up(source_addr, source_status, timeout))
        _cluster.change(source_addr, timeout, lambda client: client.snapshot(timeout=None))
    with Progress() as progress:

        def show(status: RepairStatus) -> None:
            waiting = f"waiting for {_differences.nodes(status.waiting_for)}" if status.waiting_for else "finishing"
            progress.show(f"repairing at index {status.index}: {status.error or waiting}")

        result = follow(addr, "repair", timeout, lambda client: client.repair(source, on_progress=show))
    _report_repair(result, others, _status.view_of(source_addr, timeout), output)


def _confirm(newest: NodeStatus, source: int, others: list[int]) -> None:
    for text in _differences.known(newest) or ["no difference between the states is known"]:
        _render.line(text, err=True)
    _render.paragraph(
        f"This replaces the state of {_differences.nodes(others)} with that of node {source}. Each of them first "
        f"saves its state in its data directory, as {_BACKUP_PATTERN.format(index='INDEX')}. Writes may pause.",
        err=True,
    )
    _render.confirm(f"Keep the state of node {source}?", "to repair without a prompt, add --yes")


def _report_repair(result: RepairStatus, others: list[int], view: _status.View, output: str) -> None:
    repairs = {status.node_id: status.repair for status in view.statuses if status.repair}
    backups = {node: one.backup for node, one in repairs.items() if one.index == result.index}
    if output == "json":
        facts = {"index": result.index, "source": result.source, "waiting_for": result.waiting_for}
        _render.print_json({**facts, "backups": {node: backups.get(node) for node in others}})
        return
    _render.line(f"repaired from node {result.source} at index {result.index}")
    in_directory = f"{_BACKUP_PATTERN.format(index=result.index)} in its data directory"
    for node in others:
        if node in result.waiting_for:
            _render.line(f"node {node} is unavailable. When it returns, it saves {in_directory} and is repaired")
        else:
            _render.line(f"node {node} saved its previous state as {backups.get(node) or in_directory}")


@click.command(short_help="Clear the reports of replaced states.")
@_options.any_node
@work_timeout_option
@_options.sentence_option
def acknowledge(addr: str, timeout: float, output: str) -> None:
    """Clear the reports of replaced states on all members. Their backups stay.

    While the members' states differ, a node saves its own state as a backup before it catches up from another group's
    snapshot. The cluster counts as unhealthy until you acknowledge that. The exit code is 5 if a member does not answer.
    """
    view = _status.view_of(addr, timeout).members_only()
    view.member_status()  # raises unless a member has answered
    cleared = [
        (status.node_id, state)
        for node_addr, status in view.answers.items()
        if not isinstance(status, CliError) and _differences.replaced([status])
        for state in _cluster.change(node_addr, timeout, lambda client: client.acknowledge_replaced_states())
    ]
    if output == "json":
        _render.print_json(
            {"acknowledged": [{"node_id": node, **dataclasses.asdict(state)} for node, state in cleared]}
        )
    else:
        lines = [f"acknowledged: {_differences.describe_replaced(node, state)}" for node, state in cleared]
        for text in lines or ["there is nothing to acknowledge"]:
            _render.line(text)
    if silent := view.failures():
        raise CliError(
            f"{', '.join(silent)} did not answer; run acknowledge again once all members are available",
            ExitCode.UNHEALTHY,
        )


COMMANDS = (verify, repair, acknowledge)
