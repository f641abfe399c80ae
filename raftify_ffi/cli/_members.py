"""The group `member`: listing and changing the members of a cluster."""

import asyncio
import contextlib
import time
from typing import Any, Final

import click

from .._errors import RaftError, RaftTimeout
from . import _cluster, _options, _render
from ._exit import CliError, ExitCode
lazy from .._calls.caller import caller_of
lazy from .._client.client import RaftServiceClient
lazy from .._model.status import Status

_POLL_INTERVAL_S: Final = 0.1


@click.group()
def member() -> None:
    """List, add, change or remove members of the cluster."""


@member.command("list")
@_options.any_node
@_options.online
def member_list(addr: str, timeout: float, output: str | None) -> None:
    """List the voters and learners with their addresses."""
    status = _cluster.change(addr, timeout, lambda client: _member_status(client, timeout))
    addresses = _addresses(status)
    members: list[dict[str, Any]] = [
        {"id": id_, "addr": addresses.get(id_), "kind": kind, "leader": id_ == status.leader_id}
        for kind, ids in (("voter", status.voters), ("learner", status.learners))
        for id_ in sorted(ids)
    ]
    if _render.wants_json(output):
        _render.print_json({"term": status.term, "leader_id": status.leader_id, "members": members})
        return
    rows = [[m["id"], m["addr"], m["kind"], "*" if m["leader"] else ""] for m in members]
    _render.console().print(_render.table(None, ("id", "addr", "kind", "leader"), rows))


@member.command("add", short_help="Add a member.")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type)
@click.argument("node_addr")
@click.option("--learner", is_flag=True, help="Add a learner, which receives the log but does not vote.")
@_options.changes
def member_add(addr: str, node_id: int, node_addr: str, learner: bool, timeout: float, output: str) -> None:
    """Add the node NODE_ID at NODE_ADDR to the cluster. It becomes a voter once it has caught up.

    NODE_ID must never have been used by a member. Start the node before or after this command, with an empty
    directory, and with the current members among its peers.
    """
    _cluster.parse_addr(node_addr)
    _cluster.change(addr, timeout, lambda client: add_member(client, node_id, node_addr, learner, timeout))
    _render.say(
        output,
        f"node {node_id} at {node_addr} is a member",
        {"id": node_id, "addr": node_addr, "kind": "learner" if learner else "voter"},
    )


@member.command("update-address", short_help="Change the address of a member.")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type)
@click.argument("node_addr")
@_options.changes
def member_update_address(addr: str, node_id: int, node_addr: str, timeout: float, output: str) -> None:
    """Change the address at which the other members reach NODE_ID to NODE_ADDR."""
    _cluster.parse_addr(node_addr)
    _cluster.change(addr, timeout, lambda client: client.members.update_address(node_id, node_addr, timeout=timeout))
    _render.say(output, f"the address of node {node_id} is now {node_addr}", {"id": node_id, "addr": node_addr})


@member.command("promote")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type)
@_options.changes
def member_promote(addr: str, node_id: int, timeout: float, output: str) -> None:
    """Promote the learner NODE_ID to a voter."""
    _cluster.change(addr, timeout, lambda client: client.members.promote(node_id, timeout=timeout))
    _render.say(output, f"node {node_id} is a voter", {"id": node_id, "kind": "voter"})


@member.command("remove")
@_options.any_node
@click.argument("node_id", type=_options.node_id_type)
@_options.changes
def member_remove(addr: str, node_id: int, timeout: float, output: str) -> None:
    """Permanently remove the member NODE_ID.

    Its id cannot be reused. To rejoin, the node needs a new id.
    """
    was_member = _cluster.change(addr, timeout, lambda client: remove_member(client, node_id, timeout))
    # This is no failure, because the node is not a member, as was asked for. But a user who
    # mistyped an id must not read that the node was removed.
    said = (
        f"node {node_id} was removed" if was_member else f"node {node_id} is not a member: there is nothing to remove"
    )
    _render.say(output, said, {"id": node_id, "removed": was_member})


@member.command("replace", short_help="Replace a lost member with a new one.")
@_options.any_node
@click.argument("old_id", type=_options.node_id_type)
@click.argument("new_id", type=_options.node_id_type)
@click.argument("new_addr")
@_options.changes
def member_replace(addr: str, old_id: int, new_id: int, new_addr: str, timeout: float, output: str) -> None:
    """Permanently remove the member OLD_ID and add the node NEW_ID at NEW_ADDR, in one step.

    NEW_ID must never have been used by a member. Start the new node with an empty directory, before or after this
    command. It becomes a voter once it has caught up. If the old node comes back, the others reject it.
    """
    _cluster.parse_addr(new_addr)
    changed = _cluster.change(addr, timeout, lambda client: replace_member(client, old_id, new_id, new_addr, timeout))
    # A repeated command succeeds. But a user who mistyped OLD_ID must not read that it was replaced.
    said = (
        f"node {new_id} at {new_addr} has replaced node {old_id}"
        if changed
        else f"node {new_id} at {new_addr} is a voter, and node {old_id} is not a member: there is nothing to replace"
    )
    _render.say(output, said, {"id": new_id, "addr": new_addr, "kind": "voter", "replaces": old_id})


async def _member_status(client: RaftServiceClient, timeout: float) -> Status:
    return await caller_of(client).member_status(timeout)


def _addresses(status: Status) -> dict[int, str]:
    """Returns the members' addresses by id."""
    addresses = {id_: peer.addr for id_, peer in status.peers.items()} | {status.node_id: status.addr}
    return {id_: addresses[id_] for id_ in (*status.voters, *status.learners) if id_ in addresses}


async def add_member(client: RaftServiceClient, node_id: int, addr: str, learner: bool, timeout: float) -> None:
    """Adds a member. If its node does not run yet, the error says that it is a learner and when it
    becomes a voter."""
    try:
        await client.members.add(node_id, addr, learner=learner, timeout=timeout)
    except RaftTimeout as error:
        if learner or not error.committed:
            raise
        raise CliError(
            f"node {node_id} at {addr} is still a learner, because it did not catch up within {timeout:g} s; "
            f"{await _learner_advice(client, node_id, timeout)}",
            ExitCode.TIMEOUT,
        ) from error


async def replace_member(client: RaftServiceClient, old_id: int, node_id: int, addr: str, timeout: float) -> bool:
    """Removes one member and adds another in the same step, and waits until that is a voter. Returns False if the
    members had already been changed."""
    members = _addresses(await _member_status(client, timeout))
    if old_id not in members:
        if members.get(node_id) == addr:
            await _wait_until_voter(client, node_id, addr, timeout)
            return False
        known = ", ".join(f"{one} at {its}" for one, its in members.items())
        raise CliError(f"node {old_id} is not a member; the members are {known}", ExitCode.REJECTED)
    try:
        await client.members.replace(old_id, node_id, addr, timeout=timeout)
    except RaftTimeout as error:
        if not error.committed:
            raise
        raise CliError(
            f"node {old_id} was removed, but node {node_id} at {addr} is still a learner, because it did not catch up "
            f"within {timeout:g} s; {await _learner_advice(client, node_id, timeout)}",
            ExitCode.TIMEOUT,
        ) from error
    return True


async def _wait_until_voter(client: RaftServiceClient, node_id: int, addr: str, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    while node_id not in (await _member_status(client, timeout)).voters:
        if time.monotonic() >= deadline:
            raise CliError(
                f"node {node_id} at {addr} is still a learner after {timeout:g} s; "
                f"{await _learner_advice(client, node_id, timeout)}",
                ExitCode.TIMEOUT,
            )
        await asyncio.sleep(_POLL_INTERVAL_S)


async def _learner_advice(client: RaftServiceClient, node_id: int, timeout: float) -> str:
    """Says why the cluster rejects a new member, or else that waiting is enough."""
    with contextlib.suppress(RaftError):
        peer = (await _member_status(client, timeout)).peers.get(node_id)
        if peer is not None and peer.refused:
            return peer.refused
        if peer is not None and peer.connection_error:
            return (
                f"the cluster cannot connect to it ({peer.connection_error}). Check the address "
                "and the network; it becomes a voter automatically once it has caught up"
            )
    return "it becomes a voter automatically once it is running and has caught up"


async def remove_member(client: RaftServiceClient, node_id: int, timeout: float) -> bool:
    """Removes a member. Returns whether the node was one."""
    was_member = node_id in _addresses(await _member_status(client, timeout))
    await client.members.remove(node_id, timeout=timeout)
    return was_member


COMMANDS = (member,)
