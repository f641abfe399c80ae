"""The group `leader`: showing the leader and transferring leadership."""

import asyncio
from collections.abc import Sequence
from typing import Final

import click

from .._util.cancel_scope import cancel_all
from . import _cluster, _options, _render, _status
from ._exit import CliError, ExitCode

#: How long a command that needs only the leader waits for the other members.
_MEMBER_WAIT_S: Final = 1.0


async def find_leader(addrs: Sequence[str], timeout: float) -> _status.View:
    """Like `_status.look`, but stops waiting for silent nodes once a leader has answered."""

    async def poll() -> _status.View:
        while True:
            await asyncio.sleep(_MEMBER_WAIT_S)
            view = await _status.look(addrs, _MEMBER_WAIT_S)
            if (newest := view.newest()) is not None and newest.is_leader:
                return view

    tasks = [asyncio.ensure_future(_status.look(addrs, timeout)), asyncio.ensure_future(poll())]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()
    finally:
        await cancel_all(tasks)


@click.group()
def leader() -> None:
    """Show the leader, or transfer leadership to another voter."""


@leader.command("show")
@_options.any_node
@_options.online
def leader_show(addr: str, timeout: float, output: str | None) -> None:
    """Show the id, address and term of the leader."""
    addrs = _cluster.split_addrs([addr])
    view = asyncio.run(find_leader(addrs, timeout))
    newest = view.member_status()
    leader = newest.leader_id
    if leader is None:
        raise CliError(
            f"no leader is known in term {newest.term}; for details, run: raftify_cli status {addrs[0]}",
            ExitCode.UNHEALTHY,
        )
    addresses = {node: peer.addr for node, peer in newest.peers.items()} | {newest.node_id: newest.addr}
    leader_addr = addresses.get(leader)
    if _render.wants_json(output):
        _render.print_json({"leader_id": leader, "leader_addr": leader_addr, "term": newest.term})
    else:
        _render.console().print(f"node {leader} at {leader_addr} leads in term {newest.term}")


@leader.command("transfer", short_help="Transfer leadership to another voter.")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type, required=False)
@_options.changes
def leader_transfer(addr: str, node_id: int | None, timeout: float, output: str) -> None:
    """Transfer leadership to the voter NODE_ID.

    Without NODE_ID, the up-to-date voter with the highest priority is chosen.
    """
    now = _cluster.change(addr, timeout, lambda client: _cluster.transfer_leader(client, node_id, timeout))
    _render.say(
        output, f"leadership was transferred to node {now}" if now else "leadership was transferred", {"leader_id": now}
    )


COMMANDS = (leader,)
