"""`join_cluster`: resumes the member in the node's directory, or joins a running cluster under a new id."""

import asyncio
import os
import time
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Final

from .._client.client import RaftServiceClient
from .._errors import InvalidArgument, MembershipError
from .._ffi.logs import raft_log
from .._ffi.timeouts import DEFAULT, Timeout, remaining, seconds
from .._model.address import checked_node_id
from .._model.config import Config, credentials_of
from .._model.events import EventStream, PeerRefused
from .._model.peers import Peers
from .._model.status import Status
from .._model.store_kind import STORE_MISMATCH_ADVICE
from .._model.ticket import ClusterJoinTicket, contacts_of
from .._util.cancel_scope import cancel_all
from .._util.threads import in_thread
from .member_directories import MemberDirectory, member_to_resume, read_directories, recorded_members
from .raft import Raft
from .requested_ids import ask_for_id

_HANDSHAKE_TIMEOUT_S: Final = 2.0
#: How long a restarting member waits for a seed, which knows whether it has been removed meanwhile.
_SEED_TIMEOUT_S: Final = 3.0


class ClusterJoin[S]:
    """The steps of one `join_cluster` call, which share its deadline: `get_ticket`, `build` and `start`."""

    def __init__(
        self,
        kind: type[Raft[S]],
        raft_addr: str,
        store: S,
        cfg: Config | None,
        seeds: Sequence[str],
        timeout: Timeout,
        replace: int | None,
    ) -> None:
        if isinstance(seeds, str):
            raise InvalidArgument(f"seeds={seeds!r}: seeds must be a list of addresses, as in seeds=[{seeds!r}]")
        # Validate the arguments before consuming an id.
        self.config = kind(1, raft_addr, store, cfg, Peers()).config
        self.credentials = credentials_of(self.config).as_node()
        self._replace = None if replace is None else checked_node_id(replace, "replace")

        self._kind = kind
        self._addr = raft_addr
        self._store = store
        self._seeds = seeds
        self._has_default_timeout = timeout is DEFAULT
        limit = seconds(timeout, self.config.conf_change_request_timeout)
        self._time_left = partial(remaining, limit, time.monotonic())

    async def get_ticket(self, client: RaftServiceClient) -> ClusterJoinTicket:
        """Returns a ticket with the node's real id. `client` is connected to the seeds."""
        directories = await in_thread(partial(read_directories, os.fsdecode(self.config.log_dir)))
        recorded = recorded_members(directories, [self._addr])
        if any(member.node_id != self._replace for member in recorded):
            ticket = (await ask_for_id(client, self._addr, self._seed_timeout())).ticket
        else:
            ticket = await client.reserve_id(self._addr, timeout=self._time_left())

        member = member_to_resume(directories, [self._addr], ticket)
        if member is not None and member.node_id != self._replace:
            return _ticket_to_resume(member, ticket)

        # A lost member may have had the same address. Its id cannot be reused without its directory.
        if ticket.is_provisional or ticket.reserved_id == self._replace:
            ticket = await client.reserve_id(timeout=self._time_left())
        if not _is_member(ticket):
            await self._check_members(client, ticket)
        return ticket

    def build(self, ticket: ClusterJoinTicket) -> Raft[S]:
        contacts = contacts_of(ticket, ticket.reserved_id, self._addr)
        return self._kind(ticket.reserved_id, self._addr, self._store, self.config, contacts)

    async def start(self, raft: Raft[S], ticket: ClusterJoinTicket) -> None:
        """Starts the node, and makes it a member. If that fails, it closes the node."""
        try:
            await raft._start(self._time_left())
            await _unless_store_differs(raft.events(), self._become_member(raft, ticket))
        except BaseException:
            await raft.close()
            raise

    def _seed_timeout(self) -> float:
        time_left = self._time_left()
        return _SEED_TIMEOUT_S if time_left is None else min(_SEED_TIMEOUT_S, time_left / 2)

    async def _check_members(self, client: RaftServiceClient, ticket: ClusterJoinTicket) -> None:
        if self._replace is not None and self._replace not in ticket.peers:
            raise MembershipError(
                f"replace={self._replace}: no member has this id; the members are {sorted(ticket.peers)}",
                committed=False,
            )
        _warn_of_absent(await client.status(timeout=self._time_left()), self._replace)

    async def _become_member(self, raft: Raft[S], ticket: ClusterJoinTicket) -> None:
        if self._replace is not None and not _is_member(ticket):
            async with RaftServiceClient.connect(*self._seeds, **self.credentials.arguments()) as client:
                await client.members.replace(self._replace, raft.node_id, raft.addr, timeout=self._time_left())
        await raft.join(ticket, timeout=DEFAULT if self._has_default_timeout else self._time_left())


def _ticket_to_resume(member: MemberDirectory, ticket: ClusterJoinTicket) -> ClusterJoinTicket:
    members = ticket.peers if member.node_id in ticket.peers else member.members
    peers = Peers({**members, member.node_id: ticket.raft_addr})
    cluster = member.cluster or ticket.incarnation
    return ClusterJoinTicket(member.node_id, ticket.raft_addr, ticket.leader_addr, peers, incarnation=cluster)


def _is_member(ticket: ClusterJoinTicket) -> bool:
    """Returns whether an earlier call has already added the ticket's node to the cluster."""
    return ticket.reserved_id in ticket.peers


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
