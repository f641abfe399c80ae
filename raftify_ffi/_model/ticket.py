"""`ClusterJoinTicket`: an id that a cluster has reserved for a new node, and the addresses of the
cluster."""

import json
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from .._errors import InvalidArgument
from .address import checked_address, checked_node_id
from .peers import Peers, checked_peers

#: These ids are above the highest one that a cluster accepts.
_PROVISIONAL_IDS: Final = range(10**19, 10**19 + 2**32)


def provisional_id() -> int:
    """Returns a provisional id. It is random, so that nodes which name a file after it never share one."""
    return _PROVISIONAL_IDS[int.from_bytes(os.urandom(4), "big")]


def is_provisional_id(node_id: int) -> bool:
    return int(node_id) in _PROVISIONAL_IDS


@dataclass(frozen=True)
class ClusterJoinTicket:
    """Lets a new node join a cluster. Get one from `Raft.request_id`, and pass it to `Raft.join`.

    To send it to another process, use `to_dict` or `to_json`.
    """

    reserved_id: int
    #: The address of the new node, or empty if none was given.
    raft_addr: str
    leader_addr: str
    #: The members of the cluster when the id was reserved.
    peers: Peers = field(default_factory=Peers)
    leader_id: int = 0
    #: The cluster's random id, in hexadecimal. The node uses it to reject a different cluster at the same address.
    incarnation: str = ""

    def __post_init__(self) -> None:
        checked_node_id(self.reserved_id, "reserved_id")
        checked_address(self.leader_addr, "leader_addr")
        if self.raft_addr != "":
            checked_address(self.raft_addr, "raft_addr")
        object.__setattr__(self, "peers", checked_peers(self.peers) or Peers())

    @property
    def is_provisional(self) -> bool:
        """Whether the cluster was unavailable, so that the id is only a placeholder for `Raft.build`."""
        return is_provisional_id(self.reserved_id)

    def get_reserved_id(self) -> int:
        """Returns the id that the cluster has reserved for the new node."""
        return self.reserved_id

    def to_dict(self) -> dict[str, Any]:
        """Returns the ticket as a JSON-serializable dict."""
        return {
            "reserved_id": self.reserved_id,
            "raft_addr": self.raft_addr,
            "leader_id": self.leader_id,
            "leader_addr": self.leader_addr,
            "peers": {str(node_id): addr for node_id, addr in self.peers.to_dict().items()},
            "incarnation": self.incarnation,
        }

    @classmethod
    def from_dict(cls, facts: Mapping[str, Any]) -> ClusterJoinTicket:
        """Creates a ticket from the result of `to_dict`. Raises `InvalidArgument` if the data is malformed."""
        try:
            return cls(
                reserved_id=int(number) if isinstance(number := facts["reserved_id"], str) else number,
                raft_addr=facts.get("raft_addr", ""),
                leader_addr=facts["leader_addr"],
                peers=Peers({int(node_id): addr for node_id, addr in dict(facts.get("peers", {})).items()}),
                leader_id=int(facts.get("leader_id", 0)),
                incarnation=str(facts.get("incarnation", "")),
            )
        except (KeyError, TypeError, ValueError, OverflowError) as error:
            raise InvalidArgument(
                f"invalid join ticket: {error!r} in {facts!r}; use the ticket that Raft.request_id returned"
            ) from error

    def to_json(self) -> str:
        """Returns the ticket as JSON text. `from_json` reads it."""
        return json.dumps(self.to_dict())

    @classmethod
    def from_json(cls, text: str | bytes) -> ClusterJoinTicket:
        """Creates a ticket from the result of `to_json`. Raises `InvalidArgument` if the text is malformed."""
        try:
            facts = json.loads(text)
        except (TypeError, ValueError, RecursionError) as error:
            raise InvalidArgument(f"invalid join ticket: {error}") from error
        if not isinstance(facts, Mapping):
            raise InvalidArgument(f"invalid join ticket: {facts!r} is not a JSON object")
        return cls.from_dict(facts)


def contacts_of(ticket: ClusterJoinTicket, node_id: int, raft_addr: str) -> Peers:
    """Returns the ticket's other members. A new node that is among its own peers would be an initial member."""
    return Peers({peer: addr for peer, addr in ticket.peers.items() if peer != node_id and addr != raft_addr})


def checked_tickets(given: object) -> list[ClusterJoinTicket]:
    """Normalizes the argument of `join` (one ticket, several, or None) to a list."""
    tickets = [given] if isinstance(given, ClusterJoinTicket) else given
    if tickets is None:
        return []
    if not isinstance(tickets, Sequence) or not all(isinstance(one, ClusterJoinTicket) for one in tickets):
        raise InvalidArgument(
            f"join({given!r}): expected a ClusterJoinTicket; get one from Raft.request_id() or "
            "ClusterJoinTicket.from_json()"
        )
    return list(tickets)


def ticket_for_node(node_id: int, given: object, is_own: Callable[[ClusterJoinTicket], bool]) -> ClusterJoinTicket:
    """Returns a node's own ticket from the argument of `join`. Raises `InvalidArgument` if there is none."""
    tickets = checked_tickets(given)
    if not tickets:
        raise InvalidArgument("join() needs a ticket; pass one, or call prepare_join(ticket) first")

    for ticket in tickets:
        if is_own(ticket):
            return ticket
    raise InvalidArgument(
        f"the ticket is for id {tickets[0].reserved_id}, but this is node {node_id}; build the node with the ticket's id"
    )
