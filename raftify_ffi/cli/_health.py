"""The commands `status` and `health`. `_status` collects and assesses the status of the members."""

import asyncio
from typing import Final

import click

from . import _cluster, _options, _render, _status
from ._exit import CliError, ExitCode
from ._library_format import describe_format
from ._shares import shares_table
lazy from . import _watch

#: How long `status` waits for members to catch up. `health` waits for its whole timeout.
_STATUS_CATCH_UP_S: Final = 2.0


@click.command(short_help="Show the status of every member.")
@_options.nodes
@click.option(
    "--watch",
    is_flag=True,
    help="Refresh every second, with rates and changes. Press t to transfer leadership, or q to quit.",
)
@click.option("--shares", is_flag=True, help="Show every share of memory and disk, and not only the nearly full ones.")
@_options.online
def status(addrs: tuple[str, ...], watch: bool, shares: bool, timeout: float, output: str | None) -> None:
    """Show the cluster's health, its leader, and the status of every member.

    Contacts the nodes at ADDR, and every member that they report.
    """
    if watch:
        _watch.watch(_cluster.split_addrs(addrs), timeout, output)
        return
    view = asyncio.run(_status.assess(_cluster.split_addrs(addrs), timeout, min(timeout, _STATUS_CATCH_UP_S)))
    if not view.statuses:
        raise view.first_failure()
    healthy, why = view.judge()
    if _render.wants_json(output):
        told = {"healthy": healthy, "reason": why, "advice": [str(one) for one in view.advice()]}
        nodes = [one.raw for one in view.statuses]
        _render.print_json({**told, "nodes": nodes, "unreachable": view.failures()})
        return
    console = _render.console()
    console.print(_status.headline(view))
    console.print(_status.status_table(view))
    if details := _status.explained(view):
        console.print(details)
    if (newest := view.newest()) is not None and newest.format:
        console.print(_render.styled(describe_format(newest)))
    if (table := shares_table(view.statuses, only_full=not shares)) is not None:
        console.print(table)


@click.command(short_help="Check that there is a leader and all members are up to date.")
@_options.nodes
@_options.online
def health(addrs: tuple[str, ...], timeout: float, output: str | None) -> None:
    """Check that the cluster has a leader, and that every member answers, reports no error, and applies the leader's
    current log within --timeout. The members' states must not be known to differ. Addresses that belong to no member
    are ignored. A state at 80% of its quota adds a warning, and one that has reached an enforced quota is unhealthy. A
    node's certificate, or an intermediate that it needs, adds a warning when it is due for renewal, and is unhealthy
    once it has expired. So is an SQL transaction that has blocked other writers for longer than write_timeout, a
    write-ahead log that another process keeps above max_wal_bytes, and a background task that keeps failing, such as
    taking snapshots. An expired CA only adds a warning, and so does a node that has both a secret and insecure.
    A cluster that has kept rejecting calls for overload for 5 seconds is unhealthy too, unless only calls with a timeout
    well below a second fail.

    The exit code is 0 if the cluster is healthy, 5 if it is not, and 3 if no node answers.
    """
    view = asyncio.run(_status.assess(_cluster.split_addrs(addrs), timeout, timeout))
    if not view.statuses:
        raise view.first_failure()
    healthy, why = view.judge()
    advice = [str(one) for one in view.advice()]
    if _render.wants_json(output):
        _render.print_json({"healthy": healthy, "reason": why, "advice": advice})
    elif healthy:
        line = _render.styled("; ".join([f"healthy: {why}", *advice]), style="green")
        _render.console().print(line, soft_wrap=True)  # scripts read one line
    if not healthy:
        raise CliError("; ".join([f"unhealthy: {why}", *advice]), ExitCode.UNHEALTHY)


COMMANDS = (status, health)
