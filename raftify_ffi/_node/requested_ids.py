"""Requests an id from a cluster, and resolves it to the member that already has a directory.

`request_id` may not know the node's `log_dir`, and `build` receives only a number. So the process
remembers the ids that it has requested. Any other id is explicit, and is used as it is.
"""

import asyncio
import copy
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from .._calls.caller import caller_of
from .._errors import ConnectionFailed, InvalidArgument, NoLeader, RaftError, RaftTimeout, Removed, TlsError, plain_copy
from .._ffi.logs import raft_log
from .._ffi.timeouts import Timeout
from .._model.address import checked_address
from .._model.config import Config
from .._model.members import DISCARDED_IDS, ResumedMember
from .._model.peers import Peers
from .._model.status import Status
from .._model.ticket import ClusterJoinTicket, is_provisional_id, provisional_id
from .._util.cancel_scope import cancel_all
from .._util.threads import in_thread
from .member_directories import MemberDirectory, ids_at, member_to_resume, read_directories
lazy from .._client.client import RaftServiceClient

#: How long a request that has succeeded waits for the peer's status.
_STATUS_TIMEOUT_S: Final = 1.0


@dataclass(frozen=True)
class IdRequest:
    """The outcome of asking a cluster for an id."""

    ticket: ClusterJoinTicket
    #: The cluster's voters, if a peer has reported them.
    voters: tuple[int, ...] = ()
    #: Why the ticket is provisional.
    failure: RaftError | None = None


_REQUESTS: Final[dict[int, IdRequest]] = {}


def split_addresses(positional: Sequence[str], *named: str | None) -> tuple[str, Sequence[str]]:
    """Splits the arguments of `request_id` into the node's address, which may be empty, and its peers."""
    addrs = [*positional, *(addr for addr in named if addr is not None)]
    if not addrs:
        raise InvalidArgument("request_id takes (peer_addr) or (raft_addr, peer_addr, …)")
    if len(addrs) == 1:
        return "", addrs
    return checked_address(addrs[0], "raft_addr"), addrs[1:]


async def ask_for_id(client: RaftServiceClient, raft_addr: str, timeout: Timeout) -> IdRequest:
    """Reserves an id. If the cluster is unavailable until the deadline, the ticket is provisional."""
    cluster = ""
    voters: tuple[int, ...] = ()

    async def read_status() -> None:
        nonlocal cluster, voters
        with suppress(RaftError):  # the request for the id reports it
            status = await client.status(timeout=timeout)
            cluster, voters = status.cluster or "", status.voters

    # A peer reports its status even without a leader.
    reading = asyncio.ensure_future(read_status())
    try:
        ticket = await client.reserve_id(raft_addr, timeout=timeout)
        DISCARDED_IDS.pop(ticket.reserved_id, None)  # another cluster has issued the same number
        await asyncio.wait([reading], timeout=_STATUS_TIMEOUT_S)
        return IdRequest(ticket, voters)
    except TlsError:
        raise
    except (RaftTimeout, ConnectionFailed, Removed) as error:
        peer_addr = caller_of(client).addrs[0]
        ticket = ClusterJoinTicket(provisional_id(), raft_addr, peer_addr, incarnation=cluster)
        return IdRequest(ticket, voters, plain_copy(error))
    finally:
        await cancel_all([reading])


async def request_id(
    client: RaftServiceClient, raft_addr: str, timeout: Timeout, log_dir: str | os.PathLike[str] | None
) -> ClusterJoinTicket:
    """Returns a ticket whose id `resolve_id` recognises. Given `log_dir`, only a member gets a provisional one."""
    checked_dir = None if log_dir is None else os.fsdecode(Config(log_dir=log_dir).log_dir)
    request = await ask_for_id(client, raft_addr, timeout)

    if request.failure is not None and checked_dir is not None:
        can_resume = await in_thread(partial(_has_member, checked_dir, request, caller_of(client).addrs))
        if not can_resume:
            raise plain_copy(request.failure)

    _REQUESTS[request.ticket.reserved_id] = request
    return request.ticket


def _has_member(log_dir: str, request: IdRequest, peer_addrs: Sequence[str]) -> bool:
    """Without the node's address, a member at any address except the peers' counts."""
    if request.ticket.raft_addr:
        return _find_member(request, {request.ticket.raft_addr}, log_dir) is not None

    recorded = {addr for directory in read_directories(log_dir) for addr in directory.members.values()}
    return _find_member(request, recorded.difference(peer_addrs), log_dir) is not None


def resolve_id(given_id: int, raft_addr: str, config: Config, peers: Peers | None) -> tuple[int, Config, Peers | None]:
    """Returns the id, settings and peers of a node that is built with these. The id is never provisional."""
    DISCARDED_IDS.pop(given_id, None)
    request = _REQUESTS.get(given_id)
    if request is None and is_provisional_id(given_id):
        request = IdRequest(ClusterJoinTicket(given_id, raft_addr, raft_addr))  # from another process
    if request is None:
        return given_id, config, peers

    # In raftify-py, the ticket or the peers can name another address than the node listens on.
    addrs = {raft_addr, request.ticket.raft_addr or raft_addr}
    if peers is not None and given_id in peers:
        addrs.add(str(peers[given_id]))

    log_dir = os.fsdecode(config.log_dir)
    member = _find_member(request, addrs, log_dir)
    if member is None and request.ticket.is_provisional:
        raise _no_id_error(request, raft_addr, log_dir)
    if member is None or member.node_id == given_id:
        return given_id, config, peers

    raft_log.info("resuming node %d from %s, so the ticket's id %d is unused", member.node_id, member.path, given_id)
    DISCARDED_IDS[given_id] = ResumedMember(member.node_id, addrs)
    if member.log_dir != log_dir:
        config = copy.copy(config)
        config.log_dir = member.log_dir
    if peers is not None and given_id in peers:
        peers = Peers(peers)
        peers[member.node_id] = peers.pop(given_id)
    return member.node_id, config, peers


def _find_member(request: IdRequest, addrs: set[str], log_dir: str) -> MemberDirectory | None:
    ticket = request.ticket
    if ticket.is_provisional:
        directories = read_directories(log_dir, placeholder=ticket.reserved_id)
    elif listed_ids := ids_at(addrs, ticket.peers):
        directories = read_directories(log_dir, lowest_id=min(listed_ids))
    else:
        return None

    member = member_to_resume(directories, addrs, ticket)
    # A voter has received the state, so a directory without it replaces one that was lost.
    was_wiped = member is not None and not member.members and member.node_id in request.voters
    return None if was_wiped else member


def _no_id_error(request: IdRequest, raft_addr: str, log_dir: str) -> RaftError:
    """Returns the error for a new node that the cluster could not give an id."""
    error = plain_copy(request.failure or NoLeader("the cluster was unavailable", retryable=True))
    error.args = (
        f"the node at {raft_addr} got no id from its cluster, and log_dir "
        f"{log_dir!r} has no member to resume at that address. The id {request.ticket.reserved_id} is only a "
        "placeholder, so if your program has saved it, delete the saved id. Start the cluster and call request_id "
        f"again, or correct the addresses or log_dir. The request for an id failed: {error}",
    )
    return error


def completed_ticket(ticket: ClusterJoinTicket, status: Status) -> ClusterJoinTicket:
    """Returns the ticket for the engine. The node's own status supplies what a provisional one lacks."""
    if not ticket.is_provisional:
        return ticket
    if not status.cluster:
        raise NoLeader(
            f"node {status.node_id} cannot join, because the cluster at {ticket.leader_addr} was "
            "unavailable when the ticket was requested; start the cluster, and call request_id again",
            retryable=True,
        )

    peers = Peers({node_id: peer.addr for node_id, peer in status.peers.items() if peer.addr})
    return ClusterJoinTicket(status.node_id, status.addr, ticket.leader_addr, peers, incarnation=status.cluster)
