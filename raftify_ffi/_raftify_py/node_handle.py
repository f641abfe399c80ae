"""`RaftNode`: the node handle of raftify-py, which delegates to `Raft`. Arguments stored by `prepare_x` are used
by the next `x()` call on the same handle.
"""

import json
from collections.abc import Sequence
from typing import Any

from .._errors import InvalidArgument
from .._ffi.timeouts import DEFAULT, Timeout
from .._model.members import changes_of
from .._model.peers import InitialRole, Peers, checked_role
from .._model.reentrancy import refuse_inside_store
from .._model.status import Role, SnapshotInfo
from .._model.store import Buffer
from .._model.ticket import ClusterJoinTicket, checked_tickets
from .._node.raft import Raft
from .aliases import also
from .messages import ConfChangeRequest, ConfChangeV2, Message


class RaftNode:
    """The node handle of raftify-py. New code should call `Raft` directly.

    Each `raft.get_raft_node()` returns a new handle, so different callers do not share prepared arguments.
    """

    def __init__(self, raft: Raft[Any]) -> None:
        self._raft = raft
        self._prepared: dict[str, Any] = {}

    def _take(self, call: str, prepare: str, given: Any) -> Any:
        prepared = self._prepared.pop(call, None)
        if given is not None:
            return given
        if prepared is None:
            raise InvalidArgument(
                f"{call}() needs an argument; pass one, or call {prepare}(…) on the same handle first"
            )
        return prepared

    # ---- commands ----------------------------------------------------------------------------------------------------------------------

    @also(proposal="data")
    def prepare_proposal(self, data: Buffer) -> None:
        """Stores a command for this handle's next `propose()` call that has no argument."""
        self._prepared["propose"] = data

    @also(proposal="data")
    async def propose(self, data: Buffer | None = None, *, timeout: Timeout = DEFAULT) -> bytes:
        """Replicates a command, and returns the result of `apply` on this node, like `Raft.propose`."""
        return await self._raft.propose(self._take("propose", "prepare_proposal", data), timeout=timeout)

    def prepare_message(self, message: Message) -> None:
        """Stores a Raft message for this handle's next `send_message()` call that has no argument."""
        self._prepared["send_message"] = message

    #: An alias: raftify-py's first type stubs had `prepare_message`, but its library had `prepare_send_message`.
    prepare_send_message = prepare_message

    async def send_message(self, message: Message | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Delivers a Raft message to this node as if it had arrived over the network. An invalid message is dropped.

        Kept for compatibility with raftify-py. New code should not need it.
        """
        await self._raft._send_message(self._take("send_message", "prepare_message", message), timeout)

    # ---- membership --------------------------------------------------------------------------------------------------------------------

    @also(conf_change="change")
    def prepare_change_config(self, change: ConfChangeV2) -> None:
        """Stores a membership change for this handle's next `change_config()` call that has no argument."""
        self._prepared["change_config"] = change

    @also(conf_change="change")
    async def change_config(
        self, change: ConfChangeV2 | ConfChangeRequest | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Changes the cluster's membership from a raftify-py message. New code should use `Raft.members`.

        Raises:
            MembershipError: The change is not possible.
        """
        refuse_inside_store("change_config()")
        request = self._take("change_config", "prepare_change_config", change)
        _, timeout = await self._raft._caller.opened(timeout, self._raft.config.conf_change_request_timeout)
        status = self._raft.status
        changes = changes_of(request, set(status.voters), set(status.learners))
        await self._raft._change_members(changes, timeout)

    @also(id="node_id")
    def prepare_add_peer(self, node_id: int, addr: str, role: int = InitialRole.VOTER) -> None:
        """Stores a new member for this handle's next `add_peer()` call that has no arguments."""
        self._prepared["add_peer"] = (node_id, addr, role)

    @also(id="node_id")
    async def add_peer(
        self,
        node_id: int | None = None,
        addr: str | None = None,
        role: int = InitialRole.VOTER,
        *,
        timeout: Timeout = DEFAULT,
    ) -> None:
        """Adds a member to the cluster, as `raft.members.add` does."""
        if (node_id is None) != (addr is None):
            raise InvalidArgument("add_peer requires both an id and an address")
        given = None if node_id is None else (node_id, addr, role)
        node_id, addr, role = self._take("add_peer", "prepare_add_peer", given)
        assert node_id is not None and addr is not None
        learner = checked_role(role) is InitialRole.LEARNER
        await self._raft.members.add(node_id, addr, learner=learner, timeout=timeout)

    async def join_cluster(self, tickets: Sequence[ClusterJoinTicket], *, timeout: Timeout = DEFAULT) -> None:
        """Joins this node to the cluster if one of the tickets has its id, and adds the nodes of
        the other tickets as members."""
        tickets = checked_tickets(tickets)
        own = [ticket for ticket in tickets if self._raft._is_own_ticket(ticket)]
        changes = self._raft.members
        others = [ticket for ticket in tickets if not self._raft._is_own_ticket(ticket)]
        for ticket in others:
            changes = changes.add(ticket.reserved_id, ticket.raft_addr, timeout=timeout)
        if own or not others:
            await self._raft.join(own, timeout=timeout)
        if others:
            await changes

    async def leave(self, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes this node from its cluster, like `Raft.leave`."""
        await self._raft.leave(timeout=timeout)

    async def quit(self, *, timeout: Timeout = DEFAULT) -> None:
        """Stops this node, like `Raft.close`. It remains a member of its cluster."""
        await self._raft.close(timeout=timeout)

    @also(leader_id="node_id")
    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership, like `Raft.transfer_leader`."""
        await self._raft.transfer_leader(node_id, timeout=timeout)

    async def demote(self, term: int = 0, leader_id: int = 0, *, timeout: Timeout = DEFAULT) -> None:
        """Gives up leadership, like `Raft.step_down`. The arguments are ignored, because the node knows its term."""
        await self._raft.step_down(timeout=timeout)

    async def leave_joint(self) -> None:
        """Does nothing, because the cluster leaves a joint configuration automatically. Kept for compatibility."""

    # ---- properties ----------------------------------------------------------------------------------------------------

    async def is_leader(self) -> bool:
        """Returns whether this node leads its cluster."""
        return self._raft.status.role is Role.LEADER

    async def get_id(self) -> int:
        """Returns the id of this node."""
        return self._raft.node_id

    async def get_leader_id(self) -> int:
        """Returns the id of the leader, or 0 if none is known, where `raft.status.leader_id` would be None."""
        return self._raft.status.leader_id or 0

    async def get_peers(self) -> Peers:
        """Returns all members with their addresses, including this node if it is one."""
        status = self._raft.status
        peers = {node_id: peer.addr for node_id, peer in status.peers.items() if peer.addr}
        if status.node_id in (*status.voters, *status.learners):
            peers[status.node_id] = status.addr
        return Peers(dict(sorted(peers.items())))

    async def get_cluster_size(self) -> int:
        """Returns the number of members, voters and learners together."""
        status = self._raft.status
        return len({*status.voters, *status.learners})

    async def inspect(self) -> str:
        """Returns the status of this node as JSON text."""
        return json.dumps(self._raft.status.to_dict())

    async def store(self) -> Any:
        """Returns the store that the node was built with."""
        return self._raft.store

    async def state_machine(self) -> Any:
        """Returns the store that the node was built with, as `store()` does."""
        return self._raft.store

    async def snapshot(self, *, timeout: Timeout = DEFAULT) -> SnapshotInfo:
        """Takes a snapshot of this node's store, and returns its details, like `Raft.snapshot`."""
        return await self._raft.snapshot(timeout=timeout)
