"""Joins a new node to a running cluster, using an id that the cluster has reserved for it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final, TypeVar

from .._client.client import RaftServiceClient
from .._errors import InvalidArgument, MembershipError
from .._ffi.logs import raft_log
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._model.address import checked_address, checked_node_id
from .._model.config import Config
from .._model.events import EventStream, PeerRefused
from .._model.peers import Peers
from .._model.status import Status
from .._model.store_kind import STORE_MISMATCH_ADVICE
from .._model.ticket import ClusterJoinTicket
from .._model.tls import TlsConfig
from .._util.cancel_scope import cancel_all
from .raft import Raft

S = TypeVar("S")

_HANDSHAKE_TIMEOUT_S: Final = 2.0


def split_addresses(addrs: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Splits the arguments of `request_id` into the new node's address, which may be empty, and its peers' addresses."""
    if not addrs:
        raise InvalidArgument("request_id takes (peer_addr) or (raft_addr, peer_addr, …)")
    if len(addrs) == 1:
        return "", addrs
    return checked_address(addrs[0], "raft_addr"), addrs[1:]


async def request_id(addrs: Sequence[str], timeout: Timeout, tls: TlsConfig | None) -> ClusterJoinTicket:
    raft_addr, peers = split_addresses(addrs)
    async with RaftServiceClient.connect(*peers, tls=tls) as client:
        return await client.reserve_id(raft_addr, timeout=timeout)


async def join_cluster(
    kind: type[Raft[S]],
    raft_addr: str,
    store: S,
    cfg: Config | None,
    seeds: Sequence[str],
    timeout: Timeout,
    replace: int | None,
) -> Raft[S]:
    """Reserves an id, starts the node and joins the cluster, replacing the member `replace` if given. Returns the
    running member as an instance of `kind`.
    """
    if isinstance(seeds, str):
        raise InvalidArgument(f"seeds={seeds!r}: seeds must be a list of addresses, as in seeds=[{seeds!r}]")
    # Validate the arguments before consuming an id.
    config = kind(1, raft_addr, store, cfg, Peers()).config
    if replace is not None:
        checked_node_id(replace, "replace")
    left = partial(remaining, seconds(timeout, config.conf_change_request_timeout), time.monotonic())

    async with RaftServiceClient.connect(*seeds, tls=config.tls) as client:
        ticket = await client.reserve_id(raft_addr, timeout=left())
        if replace is not None and ticket.reserved_id == replace:
            # The lost member had the same address. Its id cannot be reused without its directory.
            ticket = await client.reserve_id(timeout=left())
        members = await client.status(timeout=left())
    if ticket.reserved_id in (*members.voters, *members.learners):
        replace = None  # an earlier call has already made this node a member
    elif replace is not None and replace not in (*members.voters, *members.learners):
        raise MembershipError(
            f"replace={replace}: no member has this id; the members are {sorted((*members.voters, *members.learners))}",
            committed=False,
        )
    else:
        _warn_of_absent(members, replace)
    # The peers are only contacts. If they included the node's own address, a node with an empty directory would
    # consider itself an initial member.
    contacts = {
        node_id: addr for node_id, addr in ticket.peers.items() if node_id != ticket.reserved_id and addr != raft_addr
    }
    raft = kind(ticket.reserved_id, raft_addr, store, config, Peers(contacts))

    async def become_member() -> None:
        if replace is not None:
            async with RaftServiceClient.connect(*seeds, tls=config.tls) as client:
                await client.members.replace(replace, raft.node_id, raft.addr, timeout=left())
        await raft.join(ticket, timeout=DEFAULT if timeout is DEFAULT else left())

    try:
        await raft._start(left())
        await _unless_store_differs(raft.events(), become_member())
    except BaseException:
        await raft.close()
        raise
    return raft


async def _unless_store_differs(events: EventStream, join: Awaitable[None]) -> None:
    """Awaits a join, but raises `MembershipError` as soon as a member turns out to run another kind of store."""

    async def mismatch() -> str | None:
        async for event in events:
            if isinstance(event, PeerRefused) and STORE_MISMATCH_ADVICE in event.reason:
                return event.reason
        return None

    tasks = joining, watching = asyncio.ensure_future(join), asyncio.ensure_future(mismatch())
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if joining.done() and isinstance(joining.exception(), MembershipError):
            # The leader may reject the store's versions before the handshake has found the cause.
            await asyncio.wait([watching], timeout=_HANDSHAKE_TIMEOUT_S)
        if watching.done() and watching.exception() is None and (reason := watching.result()):
            raise MembershipError(f"{reason}. Then join again from the same address", committed=None)
        await joining
    finally:
        await cancel_all(tasks)


def _warn_of_absent(members: Status, replaced: int | None) -> None:
    """Logs a warning for each unavailable voter. These still count as voters, so each new member raises the number of
    available ones needed for a majority.
    """
    for node_id in members.voters:
        peer = members.peers.get(node_id)
        if peer is not None and not peer.connected and node_id != replaced:
            raft_log.warning(
                "node %d (%s) is unavailable, but still counts as a voter; if it is permanently lost, remove it: "
                "raftify_cli member remove %s %d. Next time, use join_cluster(replace=%d) to join and remove in one "
                "step",
                node_id, peer.addr, members.addr, node_id, node_id,
            )  # fmt: skip
