"""The methods of `Raft` that change the cluster's leader or members."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, TypeVar, cast

from .._errors import InvalidArgument
from .._ffi.durations import Duration
from .._ffi.library import lib
from .._ffi.timeouts import DEFAULT, Timeout, seconds
from .._legacy.eraftpb import encode_message
from .._legacy.messages import Message
from .._model.address import checked_node_id
from .._model.config import Config
from .._model.members import Change, MemberChanges, native_changes
from .._model.reentrancy import refuse_inside_store
from .._model.ticket import ClusterJoinTicket, checked_tickets
from .._model.tls import TlsConfig
from .leadership import Leadership
from .raft_base import RaftBase

if TYPE_CHECKING:
    from .raft import Raft

S = TypeVar("S")
T = TypeVar("T")


class RaftMembership(RaftBase[S]):
    """Leadership and membership."""

    if TYPE_CHECKING:

        def _begin(self, timeout: Duration | None = None) -> None:
            """Implemented by `Raft`."""

    def leadership(self, *, timeout: Duration | None = None) -> Leadership:
        """Returns a context manager that waits up to `timeout` seconds for this node to become the leader.

        The block is cancelled if the node loses leadership; see `Leadership`.

        Example:
            ```python
            async with raft.leadership() as term:
                await send_reports(fencing_token=term)
            ```
        """
        return Leadership(self._caller.begun, seconds(timeout, None))

    async def transfer_leader(self, node_id: int | None = None, *, timeout: Timeout = DEFAULT) -> None:
        """Transfers leadership to `node_id`, or by default to the up-to-date voter with the highest priority. Returns
        when the transfer is complete.
        """
        refuse_inside_store("transfer_leader()")
        to = 0 if node_id is None else checked_node_id(node_id)
        await self._caller.request(lib.raftify_transfer_leader, to, timeout=timeout, default=self._change_timeout)

    async def step_down(self, *, timeout: Timeout = DEFAULT) -> None:
        """Gives up leadership without naming a successor. The members then elect a leader."""
        refuse_inside_store("step_down()")
        await self._caller.request(lib.raftify_step_down, timeout=timeout, default=self._change_timeout)

    @property
    def members(self) -> MemberChanges:
        """Changes the cluster's membership; see `MemberChanges`.

        `add`, `promote`, `demote`, `remove`, `replace` and `update_address` each make one change. Chain them to make
        several changes in one step.

        Example:
            ```python
            await raft.members.add(4, "10.0.0.4:7001").remove(2)
            ```
        """
        return MemberChanges(self._change_members)

    async def _change_members(self, changes: list[Change], timeout: Timeout) -> None:
        table, count, _kept = native_changes(changes)
        await self._caller.request(
            lib.raftify_change_members, table, count, timeout=timeout, default=self._change_timeout
        )

    async def leave(self, *, timeout: Timeout = DEFAULT) -> None:
        """Permanently removes this node from its cluster. Its id cannot be reused.

        The node keeps running with the role `removed` until you close it.
        """
        refuse_inside_store("leave()")
        await self._caller.request(lib.raftify_leave, timeout=timeout, default=self._change_timeout)

    @staticmethod
    async def request_id(
        *addrs: str,
        raft_addr: str | None = None,
        peer_addr: str | None = None,
        timeout: Timeout = DEFAULT,
        tls: TlsConfig | None = None,
    ) -> ClusterJoinTicket:
        """Reserves an id in a running cluster, and returns the ticket that a new node needs to `join`.

        Call `request_id(peer_addr)`, or `request_id(raft_addr, peer_addr)` to include the new node's address. If a
        member already has that address, the ticket is for that member's id. You can list several peers, as in
        `request_id(raft_addr, one, other)`, and any of them may reply. Peers that are not up yet are retried until
        the deadline.

        If the cluster uses TLS, pass the new node's certificates as `tls`.
        """
        from .join import request_id

        refuse_inside_store("request_id()")
        named = [addr for addr in (raft_addr, peer_addr) if addr is not None]
        return await request_id([*addrs, *named], timeout, tls)

    def prepare_join(self, ticket: ClusterJoinTicket) -> None:
        """Stores a ticket for the next `join()` call that has none."""
        self._join_ticket = ticket

    async def join(
        self, ticket: ClusterJoinTicket | Sequence[ClusterJoinTicket] | None = None, *, timeout: Timeout = DEFAULT
    ) -> None:
        """Adds this node to the cluster that issued the ticket.

        The node must be running, except that one created by `bootstrap` is started automatically. It joins as a
        learner, and becomes a voter once it has caught up. If it is already a member, this returns immediately.

        Args:
            ticket: A ticket from `request_id` for this node's id. Defaults to the one given to `prepare_join`.
            timeout: The deadline in seconds. By default, the call waits `conf_change_request_timeout` for a leader,
                and then up to ten minutes while a leader transfers the state.

        Raises:
            InvalidArgument: There is no ticket, or it is for another id.
        """
        refuse_inside_store("join()")
        prepared, self._join_ticket = self._join_ticket, None
        chosen = self._own_ticket(ticket if ticket is not None else prepared)
        if chosen.reserved_id != self._node_id:
            raise InvalidArgument(
                f"the ticket is for id {chosen.reserved_id}, but this is node {self._node_id}; build the node with "
                "the ticket's id"
            )
        if self._run_to_the_end:
            # The application called `run()` earlier and awaits it later, so startup may still be in progress.
            self._begin()
            if self._starting is not None and self._starting.get_loop() is asyncio.get_running_loop():
                limit = seconds(timeout, self.config.conf_change_request_timeout)
                begun, _ = await asyncio.wait([self._starting], timeout=limit)
                for start in begun:
                    start.result()
        text = chosen.to_json().encode()
        node, left = await self._caller.opened(timeout, self._change_timeout)
        # Leave the default to the engine, which keeps waiting while a leader serves this node.
        left = DEFAULT if timeout is DEFAULT else left
        await node.request(lib.raftify_join, text, len(text), timeout=left, default=self._change_timeout)

    async def _send_message(self, message: Message, timeout: Timeout) -> None:
        refuse_inside_store("send_message()")
        encoded = encode_message(message)
        await self._caller.request(lib.raftify_send_message, encoded, len(encoded), timeout=timeout)

    def _own_ticket(self, ticket: ClusterJoinTicket | Sequence[ClusterJoinTicket] | None) -> ClusterJoinTicket:
        tickets = checked_tickets(ticket)
        if not tickets:
            raise InvalidArgument("join() needs a ticket; pass one, or call prepare_join(ticket) first")
        return next((one for one in tickets if one.reserved_id == self._node_id), tickets[0])

    @classmethod
    async def join_cluster(
        cls,
        raft_addr: str,
        store: T,
        cfg: Config | None = None,
        *,
        seeds: Sequence[str],
        timeout: Timeout = DEFAULT,
        replace: int | None = None,
    ) -> Raft[T]:
        """Reserves an id, builds and starts a node, and adds it to an existing cluster. Returns the running node.

        If the process is killed and repeats the call, the node resumes as the same member.

        Args:
            raft_addr: The new node's `host:port`.
            store: The state machine, as for `build`.
            cfg: The settings, as for `build`.
            seeds: Addresses of existing members, in any order.
            timeout: The deadline in seconds, as for `join`.
            replace: The id of a lost member to remove in the same step. The cluster rejects that member if it comes
                back. Without this, a lost member still counts as a voter, which is logged.

        Raises:
            MembershipError: No member has the id given as `replace`.
        """
        from .join import join_cluster

        refuse_inside_store("join_cluster()")
        return await join_cluster(cast("type[Raft[T]]", cls), raft_addr, store, cfg, seeds, timeout, replace)
