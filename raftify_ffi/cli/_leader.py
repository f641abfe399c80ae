"""The group `leader`: showing the leader and transferring leadership."""

from __future__ import annotations

import click

from . import _cluster, _options, _render, _status
from ._exit import CliError, ExitCode


@click.group()
def leader() -> None:
    """Show the leader, or transfer leadership to another voter."""


@leader.command("show")
@_options.any_node
@_options.online
def leader_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the id, address and term of the leader."""
    addrs = _cluster.split_addrs([addr])
    view = _cluster.run(_status.look(addrs, timeout))
    newest = view.member_status()
    leader = newest["leader_id"]
    if leader is None:
        raise CliError(
            f"no leader is known in term {newest['term']}; for details, run: raftify_cli status {addrs[0]}",
            ExitCode.UNHEALTHY,
        )
    addr = (
        newest["addr"] if leader == newest["node_id"] else (newest.get("peers") or {}).get(str(leader), {}).get("addr")
    )
    if _render.wants_json(output):
        _render.print_json({"leader_id": leader, "leader_addr": addr, "term": newest["term"]})
    else:
        _render.console().print(f"node {leader} at {addr} leads in term {newest['term']}")


@leader.command("transfer", short_help="Transfer leadership to another voter.")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type, required=False)
@_options.changes
def leader_transfer(addr: str, node_id: int | None, timeout: float, output: str) -> None:
    """Transfer leadership to the voter NODE_ID.

    Without NODE_ID, the voter with the most up-to-date log is chosen.
    """
    addrs = _cluster.split_addrs([addr])
    now = _cluster.change(addrs, timeout, lambda client: _cluster.transfer_leader(client, node_id, timeout))
    _render.say(
        output, f"leadership was transferred to node {now}" if now else "leadership was transferred", {"leader_id": now}
    )


COMMANDS = (leader,)
