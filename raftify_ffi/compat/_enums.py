"""The enums of raftify-py. Their members print as their names, and have the same values as in `raftify_ffi`."""

import enum

from .._model import peers as _peers
from .._model import raft_config as _raft_config
from .._raftify_py import messages as _types


class _Named(enum.IntEnum):
    def __str__(self) -> str:
        return self.name

    __repr__ = __str__


class _FromInt(_Named):
    @classmethod
    def from_int(cls, value: int) -> _FromInt:
        return cls(value)


class ConfChangeType(_FromInt):
    AddNode = _types.ConfChangeType.AddNode
    RemoveNode = _types.ConfChangeType.RemoveNode
    AddLearnerNode = _types.ConfChangeType.AddLearnerNode


class ConfChangeTransition(_FromInt):
    Auto = _types.ConfChangeTransition.Auto
    Implicit = _types.ConfChangeTransition.Implicit
    Explicit = _types.ConfChangeTransition.Explicit


class EntryType(_FromInt):
    EntryNormal = _types.EntryType.EntryNormal
    EntryConfChange = _types.EntryType.EntryConfChange
    EntryConfChangeV2 = _types.EntryType.EntryConfChangeV2


class MessageType(_FromInt):
    MsgHup = _types.MessageType.MsgHup
    MsgBeat = _types.MessageType.MsgBeat
    MsgPropose = _types.MessageType.MsgPropose
    MsgAppend = _types.MessageType.MsgAppend
    MsgAppendResponse = _types.MessageType.MsgAppendResponse
    MsgRequestVote = _types.MessageType.MsgRequestVote
    MsgRequestVoteResponse = _types.MessageType.MsgRequestVoteResponse
    MsgSnapshot = _types.MessageType.MsgSnapshot
    MsgHeartbeat = _types.MessageType.MsgHeartbeat
    MsgHeartbeatResponse = _types.MessageType.MsgHeartbeatResponse
    MsgUnreachable = _types.MessageType.MsgUnreachable
    MsgSnapStatus = _types.MessageType.MsgSnapStatus
    MsgCheckQuorum = _types.MessageType.MsgCheckQuorum
    MsgTransferLeader = _types.MessageType.MsgTransferLeader
    MsgTimeoutNow = _types.MessageType.MsgTimeoutNow
    MsgReadIndex = _types.MessageType.MsgReadIndex
    MsgReadIndexResp = _types.MessageType.MsgReadIndexResp
    MsgRequestPreVote = _types.MessageType.MsgRequestPreVote
    MsgRequestPreVoteResponse = _types.MessageType.MsgRequestPreVoteResponse


class ReadOnlyOption(_Named):
    """The read mode. Reads are linearizable with either option."""

    Safe = _raft_config.ReadOnlyOption.SAFE
    LeaseBased = _raft_config.ReadOnlyOption.LEASE_BASED


class InitialRole(_Named):
    """The role that an initial member starts with."""

    LEADER = _peers.InitialRole.LEADER
    VOTER = _peers.InitialRole.VOTER
    LEARNER = _peers.InitialRole.LEARNER

    def __str__(self) -> str:
        return self.name.capitalize()

    __repr__ = __str__

    @classmethod
    def from_str(cls, role: str) -> InitialRole:
        return cls(_peers.InitialRole.from_str(role))
