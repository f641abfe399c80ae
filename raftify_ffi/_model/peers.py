"""`Peers`, a mapping from node ids to addresses, and `Peer`, an address with an initial role."""

import asyncio
import enum
from collections.abc import Iterator, Mapping, MutableMapping
from typing import Any

from .address import checked_address, checked_node_id
from .native_config import invalid


class InitialRole(enum.IntEnum):
    """The starting role of an initial member. `LEADER` is treated as `VOTER`."""

    LEADER = 0
    VOTER = 1
    LEARNER = 2

    @classmethod
    def from_str(cls, name: str) -> InitialRole:
        """Returns the role with this name, ignoring case. Raises `ValueError` for an unknown name."""
        try:
            return cls[name.upper()]
        except KeyError, AttributeError:
            raise ValueError(f"{name!r} is not a valid role; use leader, voter or learner") from None


def checked_role(value: object) -> InitialRole:
    """Converts a role or its number to an `InitialRole`. Raises `InvalidConfig` for anything else."""
    try:
        return InitialRole(value)  # type: ignore[arg-type]
    except ValueError:
        raise invalid("role", value, "is not a valid role; use InitialRole.LEADER, .VOTER or .LEARNER") from None


class Peer(str):
    """A member's address and initial role. It is a `str`, so you can use it wherever an address is expected."""

    __slots__ = ("role",)
    role: InitialRole

    def __new__(cls, addr: str, role: int = InitialRole.VOTER) -> Peer:
        peer = super().__new__(cls, checked_address(addr, "addr"))
        peer.role = checked_role(role)
        return peer

    def get_addr(self) -> str:
        """Returns the address as a plain `str`."""
        return str(self)

    def get_role(self) -> InitialRole:
        """Returns the member's initial role."""
        return self.role

    async def connect(self) -> None:
        """Opens and closes a connection to the address. Raises `OSError` if nothing is listening there."""
        host, _, port = self.rpartition(":")
        _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        writer.close()

    def __str__(self) -> str:
        return str.__str__(self)

    def __repr__(self) -> str:
        return f"Peer({str.__repr__(self)}, {self.role.name})"

    def __getnewargs__(self) -> tuple[str, InitialRole]:  # type: ignore[override]
        return str(self), self.role


class Peers(MutableMapping[int, Peer]):
    """A mapping from node id to `Peer`. You can create it from any mapping of ids to addresses."""

    __slots__ = ("_peers",)

    def __init__(self, peers: Mapping[int, str] | None = None) -> None:
        self._peers: dict[int, Peer] = {}
        for node_id, peer in dict(peers or {}).items():
            self[node_id] = peer

    def __getitem__(self, node_id: int) -> Peer:
        return self._peers[node_id]

    def __setitem__(self, node_id: int, peer: str) -> None:
        checked_node_id(node_id, "peers")
        if not isinstance(peer, Peer):
            peer = Peer(checked_address(peer, "peers", f"node {node_id}"))
        self._peers[node_id] = peer

    def __delitem__(self, node_id: int) -> None:
        del self._peers[node_id]

    def __iter__(self) -> Iterator[int]:
        return iter(self._peers)

    def __len__(self) -> int:
        return len(self._peers)

    def __repr__(self) -> str:
        return f"Peers({ {node_id: str(peer) for node_id, peer in self._peers.items()} })"

    # The names of raftify-py.

    def is_empty(self) -> bool:
        """Returns whether there are no members."""
        return not self._peers

    def to_dict(self) -> dict[int, str]:
        """Returns the members as a plain dict of node id to address, without their roles."""
        return {node_id: str(peer) for node_id, peer in self._peers.items()}

    def add_peer(self, node_id: int, addr: str, role: int = InitialRole.VOTER) -> None:
        """Adds a member, or replaces the one with this id. Raises `InvalidConfig` if the id,
        address or role is not valid."""
        self[node_id] = Peer(addr, role)

    def remove(self, node_id: int) -> None:
        """Removes the member. Does nothing if there is no member with this id."""
        self._peers.pop(node_id, None)

    def get_node_id_by_addr(self, addr: str) -> int | None:
        """Returns the id of the member with this address, or None if there is none."""
        return next((node_id for node_id, peer in self._peers.items() if peer == addr), None)

    def __reduce__(self) -> tuple[Any, ...]:
        return Peers, (dict(self._peers),)


def learners_of(peers: Mapping[int, str]) -> list[int]:
    """Returns the ids of the initial members that begin as learners."""
    return [node_id for node_id, peer in peers.items() if isinstance(peer, Peer) and peer.role is InitialRole.LEARNER]


def checked_peers(value: object) -> Peers | None:
    """Validates the `peers` argument of `Raft.build`: None, a `Peers`, or a mapping of ids to addresses. Raises
    `InvalidConfig` for anything else.
    """
    if value is None or isinstance(value, Peers):
        return value
    if not isinstance(value, Mapping):
        raise invalid("peers", value, 'must be None, a Peers object or a dict {id: "host:port"}')
    return Peers(value)
