"""The messages of raftify-py, as plain objects with attributes. `get_x`/`set_x` are aliases of the attributes."""

import enum
from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING, Any


def _accessors[T](cls: type[T]) -> type[T]:
    """Adds `get_x()` and `set_x(value)` for every field."""

    def pair(name: str) -> tuple[Callable[[Any], Any], Callable[[Any, Any], None]]:
        def get(self: Any) -> Any:
            return getattr(self, name)

        def set_(self: Any, value: Any) -> None:
            setattr(self, name, value)

        return get, set_

    for item in fields(cls):  # type: ignore[arg-type]
        getter, setter = pair(item.name)
        setattr(cls, f"get_{item.name}", getter)
        setattr(cls, f"set_{item.name}", setter)
    return cls


class _Message:
    """The base class of the messages. It tells type checkers about the accessors generated from the fields."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...


class _FromInt(enum.IntEnum):
    @classmethod
    def from_int[T](cls: type[T], value: int) -> T:
        """Returns the member of this enum with the given number. Raises `ValueError` if there is
        none."""
        return cls(value)  # type: ignore[call-arg]


class ConfChangeType(_FromInt):
    """The kind of a membership change. `AddNode` adds a voter."""

    AddNode = 0
    RemoveNode = 1
    AddLearnerNode = 2


class ConfChangeTransition(_FromInt):
    """How a membership change leaves joint consensus. It has no effect, because the library always does so
    automatically.
    """

    Auto = 0
    Implicit = 1
    Explicit = 2


class EntryType(_FromInt):
    """The type of a log entry: a command, or one of two forms of membership change."""

    EntryNormal = 0
    EntryConfChange = 1
    EntryConfChangeV2 = 2


class MessageType(_FromInt):
    """The type of a Raft message, numbered as in raft-rs."""

    MsgHup = 0
    MsgBeat = 1
    MsgPropose = 2
    MsgAppend = 3
    MsgAppendResponse = 4
    MsgRequestVote = 5
    MsgRequestVoteResponse = 6
    MsgSnapshot = 7
    MsgHeartbeat = 8
    MsgHeartbeatResponse = 9
    MsgUnreachable = 10
    MsgSnapStatus = 11
    MsgCheckQuorum = 12
    MsgTransferLeader = 13
    MsgTimeoutNow = 14
    MsgReadIndex = 15
    MsgReadIndexResp = 16
    MsgRequestPreVote = 17
    MsgRequestPreVoteResponse = 18


@_accessors
@dataclass
class ConfChangeSingle(_Message):
    """One membership change, as a raftify-py message. New code should use `raft.members`."""

    node_id: int = 0
    change_type: ConfChangeType = ConfChangeType.AddNode

    def to_dict(self) -> dict[str, Any]:
        """Returns the change as a dict. The type is given by its name."""
        return {"node_id": self.node_id, "change_type": ConfChangeType(self.change_type).name}


@_accessors
@dataclass
class ConfChangeV2(_Message):
    """Several membership changes in one step, as a raftify-py message.

    `context` lists the addresses of the added nodes, in order and separated by commas.
    """

    changes: list[ConfChangeSingle] = field(default_factory=list)
    transition: ConfChangeTransition = ConfChangeTransition.Auto
    context: bytes = b""

    def enter_joint(self) -> bool | None:
        """Returns whether the change asks to leave joint consensus automatically, or None if it needs no joint
        consensus.

        This library always leaves it automatically.
        """
        if self.transition == ConfChangeTransition.Auto and len(self.changes) <= 1:
            return None
        return self.transition != ConfChangeTransition.Explicit

    def to_dict(self) -> dict[str, Any]:
        """Returns the changes as a dict. Types are given by their names."""
        return {
            "changes": [change.to_dict() for change in self.changes],
            "context": self.context,
            "transition": ConfChangeTransition(self.transition).name,
        }

    def leave_joint(self) -> bool:
        """Returns whether this is the empty change with which raft leaves joint consensus."""
        return self.transition == ConfChangeTransition.Auto and not self.changes


@dataclass
class ConfChangeRequest:
    """Several membership changes, with the address for each in `addrs`."""

    changes: list[ConfChangeSingle] = field(default_factory=list)
    addrs: list[str] = field(default_factory=list)


@_accessors
@dataclass
class Entry(_Message):
    """One entry of the log."""

    entry_type: EntryType = EntryType.EntryNormal
    term: int = 0
    index: int = 0
    data: bytes = b""
    context: bytes = b""
    sync_log: bool = False

    def to_dict(self) -> dict[str, Any]:
        """Returns the entry as a dict. The type is given by its name."""
        return {
            "data": self.data,
            "context": self.context,
            "entry_type": EntryType(self.entry_type).name,
            "index": self.index,
            "term": self.term,
            "sync_log": self.sync_log,
        }


@_accessors
@dataclass
class ConfState(_Message):
    """The members of a cluster: the ids of the voters and of the learners."""

    voters: list[int] = field(default_factory=list)
    learners: list[int] = field(default_factory=list)
    voters_outgoing: list[int] = field(default_factory=list)
    learners_next: list[int] = field(default_factory=list)
    auto_leave: bool = False

    @classmethod
    def default(cls) -> ConfState:
        """Returns a `ConfState` without members."""
        return cls()


@_accessors
@dataclass
class SnapshotMetadata(_Message):
    """The index and term of a snapshot's last entry, and the cluster's membership at that entry."""

    conf_state: ConfState | None = None
    index: int = 0
    term: int = 0

    def has_conf_state(self) -> bool:
        """Returns whether `conf_state` is set."""
        return self.conf_state is not None


@_accessors
@dataclass
class Snapshot(_Message):
    """A snapshot within a raft message."""

    data: bytes = b""
    metadata: SnapshotMetadata | None = None

    def has_metadata(self) -> bool:
        """Returns whether `metadata` is set."""
        return self.metadata is not None


@_accessors
@dataclass
class Message(_Message):
    """A raft message between nodes, for `send_message`."""

    msg_type: MessageType = MessageType.MsgHup
    to: int = 0
    from_: int = 0
    term: int = 0
    log_term: int = 0
    index: int = 0
    entries: list[Entry] = field(default_factory=list)
    commit: int = 0
    commit_term: int = 0
    snapshot: Snapshot | None = None
    request_snapshot: int = 0
    reject: bool = False
    reject_hint: int = 0
    context: bytes = b""
    priority: int = 0

    def has_snapshot(self) -> bool:
        """Returns whether the message carries a snapshot."""
        return self.snapshot is not None

    def get_from(self) -> int:
        """Returns the id of the sender, which is the attribute `from_`."""
        return self.from_

    def set_from(self, value: int) -> None:
        """Sets the id of the sender, which is the attribute `from_`."""
        self.from_ = value

    def get_deprecated_priority(self) -> int:
        """Returns `priority`, the newer name of this field."""
        return self.priority

    def set_deprecated_priority(self, value: int) -> None:
        """Sets `priority`, the newer name of this field."""
        self.priority = value
