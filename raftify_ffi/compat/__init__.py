"""A compatibility layer with the names, arguments and return values of raftify-py 0.1.29 and later:

    from raftify_ffi.compat import Config, Peer, Peers, Raft, RaftConfig, Slogger

The API of earlier versions is in `raftify_ffi` itself. docs/guides/raftify-py.md explains which one your application
needs, and what behaves differently.
"""

from .._errors import (
    ApplyError,
    DecodingError,
    EncodingError,
    RestoreError,
    SnapshotError,
    WrongArgumentError,
)
from .._raftify_py.deserializers import (
    set_confchange_context_deserializer,
    set_confchangev2_context_deserializer,
    set_entry_context_deserializer,
    set_entry_data_deserializer,
    set_fsm_deserializer,
    set_log_entry_deserializer,
    set_message_context_deserializer,
    set_snapshot_data_deserializer,
)
from .._raftify_py.loggers import AbstractLogger, OverflowStrategy, Severity, Slogger
from .._raftify_py.messages import ConfChangeRequest, ConfState
from ..cli import cli_main
from ._abstract import AbstractLogEntry, AbstractStateMachine
from ._client import RaftServiceClient
from ._config import Config, RaftConfig
from ._enums import ConfChangeTransition, ConfChangeType, EntryType, InitialRole, MessageType, ReadOnlyOption
from ._messages import ConfChangeSingle, ConfChangeV2, Entry, Message, Snapshot, SnapshotMetadata
from ._node import RaftNode
from ._peers import ClusterJoinTicket, Peer, Peers
from ._raft import Raft

__all__ = [
    "AbstractLogEntry",
    "AbstractLogger",
    "AbstractStateMachine",
    "ApplyError",
    "ClusterJoinTicket",
    "ConfChangeRequest",
    "ConfChangeSingle",
    "ConfChangeTransition",
    "ConfChangeType",
    "ConfChangeV2",
    "ConfState",
    "Config",
    "DecodingError",
    "EncodingError",
    "Entry",
    "EntryType",
    "InitialRole",
    "Message",
    "MessageType",
    "OverflowStrategy",
    "Peer",
    "Peers",
    "Raft",
    "RaftConfig",
    "RaftNode",
    "RaftServiceClient",
    "ReadOnlyOption",
    "RestoreError",
    "Severity",
    "Slogger",
    "Snapshot",
    "SnapshotError",
    "SnapshotMetadata",
    "WrongArgumentError",
    "cli_main",
    "set_confchange_context_deserializer",
    "set_confchangev2_context_deserializer",
    "set_entry_context_deserializer",
    "set_entry_data_deserializer",
    "set_fsm_deserializer",
    "set_log_entry_deserializer",
    "set_message_context_deserializer",
    "set_snapshot_data_deserializer",
]
