"""The peers and tickets of raftify-py. Here, host names are kept unresolved, and looked up on each connection."""

import socket
from typing import Any

from .._model import peers as _peers
from .._model import ticket as _ticket
from .._model.address import checked_address
from ._enums import InitialRole


class Peer(_peers.Peer):
    __slots__ = ()

    def get_role(self) -> InitialRole:  # type: ignore[override]  # equal as numbers
        return InitialRole(self.role)


class Peers(_peers.Peers):
    """The members of a cluster by id, in the order of their ids."""

    __slots__ = ()

    def __setitem__(self, node_id: int, peer: str) -> None:
        super().__setitem__(node_id, peer)
        self._peers[node_id] = Peer(peer, self._peers[node_id].role)

    def get(self, node_id: int, default: Any = None) -> Any:
        return self._peers.get(node_id, default)

    def keys(self) -> list[int]:  # type: ignore[override]
        return sorted(self)

    def to_dict(self) -> dict[int, str]:
        """Returns the members as a dict of `Peer`s by id."""
        return {node_id: self._peers[node_id] for node_id in sorted(self)}

    def get_node_id_by_addr(self, addr: str) -> int | None:
        """Returns the id of the member with this address, or None. Comparing a host name with an IP address requires a
        DNS lookup, which blocks."""
        found = super().get_node_id_by_addr(addr)
        if found is not None:
            return found
        places = _places(checked_address(addr, "addr"))
        return next((node_id for node_id in sorted(self) if places & _places(self._peers[node_id])), None)


def _places(addr: str) -> set[Any]:
    """Resolves an address to a set of IP addresses and ports. The set is empty if the host is unknown."""
    host, _, port = addr.rpartition(":")
    try:
        return {place[4][:2] for place in socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_STREAM)}
    except OSError:
        return set()


#: The latest ticket that this process has seen for each id.
_tickets: dict[int, ClusterJoinTicket] = {}


class ClusterJoinTicket(_ticket.ClusterJoinTicket):
    def __post_init__(self) -> None:
        super().__post_init__()
        _tickets[self.reserved_id] = self

    def to_dict(self) -> dict[str, Any]:
        return {**super().to_dict(), "peers": {node_id: str(addr) for node_id, addr in self.peers.items()}}


def ticket_for(node_id: int, raft_addr: str) -> ClusterJoinTicket | None:
    """Returns this process's ticket for joining a cluster as this node, or None. The ticket may use a different host
    name, but the port must match."""
    ticket = _tickets.get(node_id)
    if ticket is None or (ticket.raft_addr and ticket.raft_addr.rpartition(":")[2] != raft_addr.rpartition(":")[2]):
        return None
    return ticket


def as_ticket(ticket: _ticket.ClusterJoinTicket) -> ClusterJoinTicket:
    return ClusterJoinTicket(**{name: getattr(ticket, name) for name in ticket.__dataclass_fields__})
