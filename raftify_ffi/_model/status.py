"""The status of a node (`raft.status`), and the details of a snapshot (`raft.snapshot()`)."""

import dataclasses
import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from .digests import RepairStatus, Verification
from .erasure import ErasureStatus

#: The fields of a status that its JSON has even if they are None.
_NULLABLE: Final = ("leader_id", "error", "uptime")


class Role(enum.StrEnum):
    """The role of a node in its cluster."""

    LEADER = "leader"
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEARNER = "learner"
    #: The node is not a member yet. It is waiting for the other initial members, or to be added.
    WAITING = "waiting"
    REMOVED = "removed"
    #: The node has not been started, or has stopped.
    STOPPED = "stopped"


@dataclass(frozen=True)
class PeerStatus:
    """This node's view of another member."""

    #: It is empty if this node has moved, and has no address that it would use for the member.
    addr: str
    #: The highest index known to be in the member's log. None unless this node is the leader.
    match_index: int | None = None
    #: How many entries the member is behind. None unless this node is the leader.
    lag: int | None = None
    connected: bool = False
    #: Seconds since this node last heard from the member, or None if it never has.
    last_seen: float | None = None
    #: Why the two nodes reject each other, and how to fix it. None if they are connected, or merely cannot reach each
    #: other.
    refused: str | None = None
    #: The release of this package that the member runs. None if it has not connected yet.
    release: str | None = None
    #: Why this node cannot connect to the member, such as a name that does not resolve. None if the
    #: member is connected or `refused`, or if nothing listens at its address, as when it is stopped.
    connection_error: str | None = None


@dataclass(frozen=True)
class Versions:
    """A node's view of the store's versions."""

    #: The active version, which applies new commands.
    in_force: int
    #: The index of the entry that activated it, or 0 if the cluster started with it.
    since_index: int = 0
    #: The versions that each member supports, by id. A member is missing if this node has not heard from it.
    known: Mapping[int, tuple[int, ...]] = dataclasses.field(default_factory=dict)
    #: Whether this node's store failed to switch to the active version because its `upgrade` raised. It keeps applying
    #: commands as before, until the version is set again.
    refused: bool = False


@dataclass(frozen=True)
class LibraryFormat:
    """The library format of the cluster, as a node knows it. The leader raises it automatically
    once every member requests a newer one."""

    #: The format in which commands are applied now.
    active: int
    #: The index of the entry that activated it. 0 if no entry has.
    since_index: int = 0
    #: The newest format that each member supports, by its id. A member is missing if this node has
    #: not heard from it.
    supported: Mapping[int, int] = dataclasses.field(default_factory=dict)
    #: The members that block a newer format, because they do not support it or are not connected.
    waiting_for: tuple[int, ...] = ()


@dataclass(frozen=True)
class QuotaStatus:
    """The size of a node's state, and the cluster's quota for it."""

    #: The size of this node's state in bytes, as its store reports it.
    size: int
    #: The quota in bytes, or None if there is none.
    limit: int | None = None
    #: Whether the leader rejects commands at the limit. If not, the limit is only reported.
    enforced: bool = False


@dataclass(frozen=True)
class DiskStatus:
    """How much disk space a node has. If it is `short` or `paused`, `Status.error` says what to do."""

    #: `ok`; `low` while the node frees what it can; `short` if it has room only for commands that free space; or
    #: `paused` if it accepts no commands.
    state: str
    #: The bytes of disk space that new data may still take, after the reserve and the next snapshot.
    room: int


@dataclass(frozen=True)
class ShareStatus:
    """A part of a node's memory or disk, and its use. Sizes are in bytes, and can be a second old."""

    #: `memory` or `disk`.
    resource: str
    name: str
    limit: int
    #: None if the use is not measured.
    used: int | None = None
    #: The name of the share that this one is a part of.
    within: str | None = None


@dataclass(frozen=True)
class ReplyStatus:
    """The results that a node holds until its clients have read them."""

    #: Their total size in bytes.
    size: int
    #: The setting `max_reply_bytes`.
    limit: int
    #: The number of query results that did not fit, so that their query ran again later.
    delayed: int = 0
    #: The number of command results that did not fit, and were dropped.
    dropped: int = 0


@dataclass(frozen=True)
class SlowMember:
    """A member whose delay has stayed above both 50 ms and five times that of a voter."""

    #: The id of the member.
    node_id: int
    #: What is slow in it: `disk`, `application` or `process`.
    cause: str
    #: How long its work typically waits, in seconds.
    delay: float

    def __str__(self) -> str:
        return f"node {self.node_id} is slow: its {self.cause} delays work by {self.delay * 1000:.0f} ms"


@dataclass(frozen=True)
class FailingTask:
    """A background task of a node that keeps failing."""

    #: The name of the task, such as `snapshot`.
    name: str
    #: The number of failures since its last success.
    failures: int
    #: Why it last failed, and what to do about it.
    reason: str


@dataclass(frozen=True)
class Status:
    """A node's state at one point in time. `raftify_cli debug node` shows the same fields."""

    #: The id of this node.
    node_id: int
    #: The address at which other nodes reach it.
    addr: str
    #: Its role in the cluster.
    role: Role
    #: The latest term that it has seen.
    term: int = 0
    #: The id of the leader, or None if none is known.
    leader_id: int | None = None
    #: The index of the last entry in this node's log.
    last_index: int = 0
    #: The highest index that this node knows to be committed.
    commit_index: int = 0
    #: The highest index that this node has applied.
    applied_index: int = 0
    #: The index of the last entry in this node's newest snapshot.
    snapshot_index: int = 0
    #: The ids of the members that vote.
    voters: tuple[int, ...] = ()
    #: The ids of the members that receive the log, but do not vote.
    learners: tuple[int, ...] = ()
    #: This node's view of the other members, by id.
    peers: Mapping[int, PeerStatus] = dataclasses.field(default_factory=dict)
    #: If the node has stopped, the error that stopped it. If it is running, what keeps it out of its cluster, and how
    #: to fix that.
    error: str | None = None
    #: The store's versions, or None if the cluster does not use versions.
    versions: Versions | None = None
    #: The versions of Python, or the other languages, that run the members' stores. None if this node knows of no
    #: difference between them.
    languages: str | None = None
    #: Seconds since the node started. None if it is not running.
    uptime: float | None = None
    #: The library format. None if no member is known to support a format above 1.
    format: LibraryFormat | None = None
    #: A difference in the code of commands that is expected during an upgrade. Any other one is reported as `error`.
    code_notice: str | None = None
    #: The comparison of the members' states. None if no member is known to compute state digests.
    verification: Verification | None = None
    #: The cluster's latest repair. None if there has been none.
    repair: RepairStatus | None = None
    #: The size of the state and its quota. None if the store reports no size.
    quota: QuotaStatus | None = None
    #: The release of this package that the node runs. None if it is not running.
    release: str | None = None
    #: When the node's certificate chain expires, as a Unix time. None without certificate files.
    certificate_expires: int | None = None
    #: When the warnings about `certificate_expires` begin. None without them.
    certificate_renewal_due: int | None = None
    #: A condition that the store reports. For SQL, it names a transaction that has held the write lock for seconds.
    #: For a class, it lists the warnings about its code. For a datastore, it names a command that was slow in the last
    #: minute, and the alarms whose handler is failing.
    store_notice: str | None = None
    #: The results that clients have not read yet. None if the node is not running.
    replies: ReplyStatus | None = None
    #: Why this node keeps its SQL cluster from switching to pages, and how to fix that.
    switch_blocker: str | None = None
    #: The node's disk space. None if the node is not running.
    disk: DiskStatus | None = None
    #: How the node shares out its memory and disk. Empty if it is not running.
    shares: tuple[ShareStatus, ...] = ()
    #: A problem that the store reports, and that makes the cluster unhealthy. For SQL, it names a transaction that has
    #: blocked other writers for longer than `write_timeout`, or a write-ahead log that another process has pinned.
    store_alarm: str | None = None
    #: The random id that the cluster got when it was bootstrapped or restored. None until it has joined one.
    cluster: str | None = None
    #: The background tasks that keep failing. They make the cluster unhealthy, although the node may serve requests.
    failing_tasks: tuple[FailingTask, ...] = ()
    #: The members that are much slower than a voter, which may include this node.
    slow_members: tuple[SlowMember, ...] = ()
    #: Whether this node has rejected a call with `OverloadTimeout` in the last 5 seconds.
    overloaded: bool = False
    #: How many calls on this node have failed with `OverloadTimeout` since it started.
    overload_timeouts: int = 0
    #: Whether such rejections have continued for 5 seconds, not counting calls with a timeout well below a second. It
    #: makes the cluster unhealthy.
    sustained_overload: bool = False
    #: What the node requires of its callers: `"certificates"`, `"secret"`, `"secret_or_plaintext"` or `"plaintext"`.
    #: None if the node is not running.
    security: str | None = None
    #: The voters in `peers` that this node waits for: to bootstrap a cluster, or to add them to a cluster of one, which
    #: rejects writes until then. `error` says what to do.
    awaited_voters: tuple[int, ...] = ()
    #: The cluster's latest erasure. None if there has been none.
    erasure: ErasureStatus | None = None

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself the leader. For work that only the leader does, use `Raft.leadership`."""
        return self.role == Role.LEADER

    def __repr__(self) -> str:
        error = "" if self.error is None else f", error={self.error!r}"
        return (
            f"<Status of node {self.node_id} at {self.addr}: {self.role}, leader_id={self.leader_id}, "
            f"term={self.term}, applied_index={self.applied_index}{error}>"
        )

    def to_dict(self) -> dict[str, Any]:
        """Returns the status as a JSON-serializable dict."""
        facts = {
            name: value for name, value in dataclasses.asdict(self).items() if value is not None or name in _NULLABLE
        }
        facts["role"] = self.role.value
        facts["voters"], facts["learners"] = list(self.voters), list(self.learners)
        for name in ("shares", "failing_tasks", "slow_members", "awaited_voters"):
            if rows := facts.pop(name):
                facts[name] = list(rows)
        for peer in facts["peers"].values():
            if peer["release"] is None:
                del peer["release"]
        return facts

    @classmethod
    def from_json(cls, text: str | bytes) -> Status:
        """Parses the JSON text that `RaftServiceClient.debug_node` returns."""
        # A newer node may send fields that this version does not know, which are ignored.
        return msgspec.json.decode(text, type=cls)


@dataclass(frozen=True)
class SnapshotInfo:
    """Describes a snapshot: the index and term of its last entry, its size and its file."""

    index: int
    term: int
    #: The size in bytes.
    size: int
    path: str

    @classmethod
    def from_json(cls, text: str | bytes) -> SnapshotInfo:
        """Parses the library's JSON description of a snapshot."""
        return msgspec.json.decode(text, type=cls)


def not_joined(node_id: int, addr: str) -> str:
    """Returns the error message for a question about the cluster that only a node outside it has answered."""
    return (
        f"node {node_id} at {addr} has not joined a cluster yet, and no member answered; pass the address of a running "
        "member, or start the other initial members"
    )
