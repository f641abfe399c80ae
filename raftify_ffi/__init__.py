"""An embeddable Raft library for asyncio: it turns a Python class into a replicated state machine.

```python
class Counter(Replicated):
    value: int

    def __init__(self) -> None:
        self.value = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

async with Raft.build(1, "127.0.0.1:7001", Counter()) as raft:
    print(await raft.call(Counter.add, 1))
```

Where to start:

- `Replicated`, with `@command` and `@query`, defines the replicated state. To handle commands and snapshots as bytes
  instead, implement `StateMachine`.
- `Raft` is a node, and `Config` holds its settings. `run(store, nodes=NODES, node_id=1)` runs a process that is only
  a node.
- `RaftServiceClient` calls a cluster from another process. `connect_blocking` does so without an event loop.
- `RaftError` is the base class of the library's errors.
- `raftify_ffi.kit` has distributed locks, leader election, job queues, dicts and replicated SQLite.
- `raftify_ffi.testing` has test clusters and determinism checks.
- `raftify_ffi.compat` has the API of raftify-py 0.1.29 and later.

Modules with a leading underscore are internal. Importing the package starts no thread or event loop and creates no
file.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from ._client.blocking import BlockingClient, connect_blocking
from ._client.blocking_watch import BlockingWatch
from ._client.client import RaftServiceClient
from ._errors import (
    ApplyError,
    Closed,
    ClusterMismatch,
    ConnectionFailed,
    CorruptData,
    DecodingError,
    DirectoryInUse,
    DiskFull,
    EncodingError,
    Forked,
    FormatTooNew,
    HistoryLost,
    InternalError,
    InvalidArgument,
    InvalidConfig,
    LeadershipLost,
    MachineFailed,
    MembershipError,
    NoLeader,
    NotLeader,
    Overloaded,
    PermissionDenied,
    ProposalTooLarge,
    QuotaExceeded,
    RaftError,
    RaftTimeout,
    Refused,
    Removed,
    RestoreError,
    ResultLost,
    SessionExpired,
    SnapshotError,
    SnapshotFailed,
    StateDiverged,
    StorageError,
    TlsError,
    WrongArgumentError,
    WrongDirectory,
)
from ._ffi.library import version as _version
from ._legacy.deserializers import (
    set_confchange_context_deserializer,
    set_confchangev2_context_deserializer,
    set_entry_context_deserializer,
    set_entry_data_deserializer,
    set_fsm_deserializer,
    set_log_entry_deserializer,
    set_message_context_deserializer,
    set_snapshot_data_deserializer,
)
from ._legacy.loggers import AbstractLogger, OverflowStrategy, Severity, Slogger
from ._legacy.messages import (
    ConfChangeRequest,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
)
from ._legacy.old_modules import register as _register_old_modules
from ._model.config import Config
from ._model.digests import (
    CheckProgress,
    CheckResult,
    DigestPart,
    RepairStatus,
    ReplacedState,
    StateDifference,
    StateDigest,
    Verification,
)
from ._model.events import (
    BackupSaved,
    DiskHung,
    DiskRecovered,
    Event,
    HeldBack,
    LeaderChanged,
    MembersChanged,
    NodeDiverged,
    PeerRefused,
    PresentState,
    RepairFinished,
    RepairStarted,
    RoleChanged,
    SnapshotDamaged,
    SnapshotInstalled,
    SnapshotNotSent,
    SnapshotNotTaken,
    SnapshotTaken,
    StateReplaced,
    StatesAgree,
    StatesDiffer,
    UnknownEvent,
    VersionChanged,
)
from ._model.peers import InitialRole, Peer, Peers
from ._model.raft_config import RaftConfig, ReadOnlyOption
from ._model.status import LibraryFormat, PeerStatus, QuotaStatus, Role, SnapshotInfo, Status, Versions
from ._model.store import Applied, StateMachine
from ._model.ticket import ClusterJoinTicket
from ._model.tls import TlsConfig
from ._node.leadership import Leadership
from ._node.legacy_handle import RaftNode
from ._node.raft import Raft, wait_for_termination
from ._replicated import Command, Query, Replicated, Since, Timed, command, query
from ._run import run
from .cli import cli_main
from .compat import AbstractLogEntry, AbstractStateMachine

__version__ = _version()

_register_old_modules()

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Imports `raftify_ffi.kit` and `raftify_ffi.testing` when they are first used."""
        if name in ("kit", "testing"):
            return import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "AbstractLogEntry",
    "AbstractLogger",
    "AbstractStateMachine",
    "Applied",
    "ApplyError",
    "BackupSaved",
    "BlockingClient",
    "BlockingWatch",
    "CheckProgress",
    "CheckResult",
    "Closed",
    "ClusterJoinTicket",
    "ClusterMismatch",
    "Command",
    "ConfChangeRequest",
    "ConfChangeSingle",
    "ConfChangeTransition",
    "ConfChangeType",
    "ConfChangeV2",
    "ConfState",
    "Config",
    "ConnectionFailed",
    "CorruptData",
    "DecodingError",
    "DigestPart",
    "DirectoryInUse",
    "DiskFull",
    "DiskHung",
    "DiskRecovered",
    "EncodingError",
    "Entry",
    "EntryType",
    "Event",
    "Forked",
    "FormatTooNew",
    "HeldBack",
    "HistoryLost",
    "InitialRole",
    "InternalError",
    "InvalidArgument",
    "InvalidConfig",
    "LeaderChanged",
    "Leadership",
    "LeadershipLost",
    "LibraryFormat",
    "MachineFailed",
    "MembersChanged",
    "MembershipError",
    "Message",
    "MessageType",
    "NoLeader",
    "NodeDiverged",
    "NotLeader",
    "OverflowStrategy",
    "Overloaded",
    "Peer",
    "PeerRefused",
    "PeerStatus",
    "Peers",
    "PermissionDenied",
    "PresentState",
    "ProposalTooLarge",
    "Query",
    "QuotaExceeded",
    "QuotaStatus",
    "Raft",
    "RaftConfig",
    "RaftError",
    "RaftNode",
    "RaftServiceClient",
    "RaftTimeout",
    "ReadOnlyOption",
    "Refused",
    "Removed",
    "RepairFinished",
    "RepairStarted",
    "RepairStatus",
    "ReplacedState",
    "Replicated",
    "RestoreError",
    "ResultLost",
    "Role",
    "RoleChanged",
    "SessionExpired",
    "Severity",
    "Since",
    "Slogger",
    "Snapshot",
    "SnapshotDamaged",
    "SnapshotError",
    "SnapshotFailed",
    "SnapshotInfo",
    "SnapshotInstalled",
    "SnapshotMetadata",
    "SnapshotNotSent",
    "SnapshotNotTaken",
    "SnapshotTaken",
    "StateDifference",
    "StateDigest",
    "StateDiverged",
    "StateMachine",
    "StateReplaced",
    "StatesAgree",
    "StatesDiffer",
    "Status",
    "StorageError",
    "Timed",
    "TlsConfig",
    "TlsError",
    "UnknownEvent",
    "Verification",
    "VersionChanged",
    "Versions",
    "WrongArgumentError",
    "WrongDirectory",
    "cli_main",
    "command",
    "connect_blocking",
    "query",
    "run",
    "set_confchange_context_deserializer",
    "set_confchangev2_context_deserializer",
    "set_entry_context_deserializer",
    "set_entry_data_deserializer",
    "set_fsm_deserializer",
    "set_log_entry_deserializer",
    "set_message_context_deserializer",
    "set_snapshot_data_deserializer",
    "wait_for_termination",
]
