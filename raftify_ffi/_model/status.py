"""The status of a node (`raft.status`), and the facts of a snapshot (`raft.snapshot()`)."""

from __future__ import annotations

import dataclasses
import enum
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


class Role(str, enum.Enum):
    """The role of a node in its cluster."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEARNER = "learner"
    #: The node is not a member yet. It waits for the other initial members, or to be joined.
    WAITING = "waiting"
    REMOVED = "removed"
    #: The node was not started, or has ended.
    STOPPED = "stopped"

    def __str__(self) -> str:
        return self.value


@dataclass(frozen=True)
class PeerStatus:
    """Another member of the cluster, as this node knows it."""

    addr: str
    #: The highest index that the leader knows to be in that member's log. None on a node that does
    #: not lead.
    match_index: int | None = None
    #: The number of entries that the member is behind. None on a node that does not lead.
    lag: int | None = None
    connected: bool = False
    #: The seconds since this node last heard from the member. None if it has not.
    last_seen: float | None = None
    #: The reason why the two nodes refuse each other, and what to do. None if they are connected,
    #: or just cannot reach each other.
    refused: str | None = None


@dataclass(frozen=True)
class Versions:
    """The versions of the store, as a node knows them."""

    #: The version in which commands are applied now.
    in_force: int
    #: The index of the entry since which it is in force. 0 if the cluster began with it.
    since_index: int = 0
    #: The versions that the program of each member knows, by its id. A member is missing if this node
    #: has not heard from it.
    known: Mapping[int, tuple[int, ...]] = dataclasses.field(default_factory=dict)
    #: Whether the store of this node could not go over to that version, because its `upgrade` raised.
    #: It applies commands as before, until the version is set once more.
    refused: bool = False


@dataclass(frozen=True)
class LibraryFormat:
    """The library format of the cluster, as a node knows it. The leader raises it automatically
    once every member supports a newer one."""

    #: The format in which commands are applied now.
    active: int
    #: The index of the entry that activated it. 0 for format 1.
    since_index: int = 0
    #: The newest format that each member supports, by its id. A member is missing if this node has
    #: not heard from it.
    supported: Mapping[int, int] = dataclasses.field(default_factory=dict)
    #: The members that block a newer format, because they do not support it or are not connected.
    waiting_for: tuple[int, ...] = ()


@dataclass(frozen=True)
class Status:
    """The state of a node at one moment. Its fields are the keys that `raftify_cli debug node`
    shows."""

    node_id: int
    addr: str
    role: Role
    term: int = 0
    #: The id of the leader, or None if none is known.
    leader_id: int | None = None
    last_index: int = 0
    commit_index: int = 0
    applied_index: int = 0
    snapshot_index: int = 0
    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    peers: Mapping[int, PeerStatus] = dataclasses.field(default_factory=dict)
    #: After the end: the error that ended the node. While it runs: what keeps it from its cluster,
    #: and what to do.
    error: str | None = None
    #: The versions of the store. None in a cluster in which nobody uses versions.
    versions: Versions | None = None
    #: The versions of Python, or the other languages, in which the members run their stores. None if
    #: they are the same, as far as this node knows.
    languages: str | None = None
    #: The seconds since the node was started. None if it does not run, or is of an earlier release.
    uptime: float | None = None
    #: The library format. None if no member is known to support a format above 1.
    format: LibraryFormat | None = None

    def to_dict(self) -> dict[str, Any]:
        """Returns the status as plain data that `json` can write."""
        facts = dataclasses.asdict(self)
        facts["role"] = self.role.value
        facts["voters"], facts["learners"] = list(self.voters), list(self.learners)
        for name in ("versions", "languages", "format"):
            if facts[name] is None:
                del facts[name]
        return facts

    @classmethod
    def from_json(cls, text: str | bytes) -> Status:
        """Returns the status for the JSON text that `RaftServiceClient.debug_node` returns."""
        facts = json.loads(text)
        return cls(
            node_id=facts["node_id"],
            addr=facts["addr"],
            role=Role(facts["role"]),
            term=facts["term"],
            leader_id=facts["leader_id"],
            last_index=facts["last_index"],
            commit_index=facts["commit_index"],
            applied_index=facts["applied_index"],
            snapshot_index=facts["snapshot_index"],
            voters=tuple(facts["voters"]),
            learners=tuple(facts["learners"]),
            # A newer node may send fields that this version does not know.
            peers={
                int(node_id): PeerStatus(**{key: peer[key] for key in _PEER_KEYS if key in peer})
                for node_id, peer in facts["peers"].items()
            },
            error=facts.get("error"),
            versions=_versions(facts.get("versions")),
            languages=facts.get("languages"),
            uptime=facts.get("uptime"),
            format=_format(facts.get("format")),
        )


def _versions(facts: Mapping[str, Any] | None) -> Versions | None:
    if facts is None:
        return None
    known = {int(node_id): tuple(numbers) for node_id, numbers in facts["known"].items()}
    return Versions(facts["in_force"], facts["since_index"], known, facts.get("refused", False))


def _format(facts: Mapping[str, Any] | None) -> LibraryFormat | None:
    if facts is None:
        return None
    supported = {int(node_id): number for node_id, number in facts["supported"].items()}
    return LibraryFormat(facts["active"], facts["since_index"], supported, tuple(facts["waiting_for"]))


_PEER_KEYS = tuple(field.name for field in dataclasses.fields(PeerStatus))


@dataclass(frozen=True)
class SnapshotInfo:
    """The newest snapshot of a node: the index and term of its last entry, its size and its file."""

    index: int
    term: int
    #: The size in bytes.
    size: int
    path: str

    @classmethod
    def from_json(cls, text: str | bytes) -> SnapshotInfo:
        """Returns the facts of a snapshot from the JSON text in which the library gives them."""
        facts = json.loads(text)
        return cls(index=facts["index"], term=facts["term"], size=facts["size"], path=facts["path"])
