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
  instead, implement `StateMachine`. In a `Datastore`, only the leader runs commands, so they can be ordinary Python.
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
    OverloadTimeout,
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
    UniqueViolation,
    WrongArgumentError,
    WrongDirectory,
)
from ._ffi.library import version as _version
from ._old_data.old_modules import register as _register_old_modules
from ._util.process_hooks import register as _register_process_hooks
lazy from . import cli as cli
lazy from . import compat as compat
lazy from . import kit as kit
lazy from . import testing as testing
lazy from ._classes.definition.methods import Command, Query, command, on_activation, query
lazy from ._classes.definition.replicated import Replicated
lazy from ._classes.timed import Timed
lazy from ._client.blocking import BlockingClient, connect_blocking
lazy from ._client.blocking_watch import BlockingWatch
lazy from ._client.client import RaftServiceClient
lazy from ._datastore.datastore import Datastore
lazy from ._model.config import Config
lazy from ._model.digests import (
    CheckProgress,
    CheckResult,
    DigestPart,
    RepairStatus,
    ReplacedState,
    StateDifference,
    StateDigest,
    Verification,
)
lazy from ._model.erasure import ErasureResult, ErasureStatus
lazy from ._model.events import (
    BackupSaved,
    DiskHung,
    DiskRecovered,
    Event,
    HeldBack,
    LeaderChanged,
    MemberReachable,
    MembersChanged,
    MemberUnreachable,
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
lazy from ._model.peers import InitialRole, Peer, Peers
lazy from ._model.raft_config import RaftConfig, ReadOnlyOption
lazy from ._model.status import (
    DiskStatus,
    FailingTask,
    LibraryFormat,
    PeerStatus,
    QuotaStatus,
    ReplyStatus,
    Role,
    ShareStatus,
    SlowMember,
    SnapshotInfo,
    Status,
    Versions,
)
lazy from ._model.store import Applied, StateMachine
lazy from ._model.ticket import ClusterJoinTicket
lazy from ._model.tls import TlsConfig
lazy from ._node.blocking import BlockingRaft
lazy from ._node.blocking_leadership import BlockingLeadership
lazy from ._node.leadership import Leadership
lazy from ._node.raft import Raft, wait_for_termination
lazy from ._raftify_py.deserializers import (
    set_confchange_context_deserializer,
    set_confchangev2_context_deserializer,
    set_entry_context_deserializer,
    set_entry_data_deserializer,
    set_fsm_deserializer,
    set_log_entry_deserializer,
    set_message_context_deserializer,
    set_snapshot_data_deserializer,
)
lazy from ._raftify_py.loggers import AbstractLogger, OverflowStrategy, Severity, Slogger
lazy from ._raftify_py.messages import (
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
lazy from ._raftify_py.node_handle import RaftNode
lazy from ._run import run
lazy from ._tables.index_markers import Index, Unique
lazy from ._tables.index_view import IndexView
lazy from ._tables.typed import Table
lazy from ._values.types.json_type import Json
lazy from ._values.types.since import Since
lazy from ._values.types.stored_as import StoredAs
lazy from .cli import cli_main
lazy from .compat import AbstractLogEntry, AbstractStateMachine
lazy from .kit._queues.outbox import Outbox

_register_old_modules()
_register_process_hooks()

__version__ = _version()

__all__ = [
    "AbstractLogEntry",
    "AbstractLogger",
    "AbstractStateMachine",
    "Applied",
    "ApplyError",
    "BackupSaved",
    "BlockingClient",
    "BlockingLeadership",
    "BlockingRaft",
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
    "Datastore",
    "DecodingError",
    "DigestPart",
    "DirectoryInUse",
    "DiskFull",
    "DiskHung",
    "DiskRecovered",
    "DiskStatus",
    "EncodingError",
    "Entry",
    "EntryType",
    "ErasureResult",
    "ErasureStatus",
    "Event",
    "FailingTask",
    "Forked",
    "FormatTooNew",
    "HeldBack",
    "HistoryLost",
    "Index",
    "IndexView",
    "InitialRole",
    "InternalError",
    "InvalidArgument",
    "InvalidConfig",
    "Json",
    "LeaderChanged",
    "Leadership",
    "LeadershipLost",
    "LibraryFormat",
    "MachineFailed",
    "MemberReachable",
    "MemberUnreachable",
    "MembersChanged",
    "MembershipError",
    "Message",
    "MessageType",
    "NoLeader",
    "NodeDiverged",
    "NotLeader",
    "Outbox",
    "OverflowStrategy",
    "OverloadTimeout",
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
    "ReplyStatus",
    "RestoreError",
    "ResultLost",
    "Role",
    "RoleChanged",
    "SessionExpired",
    "Severity",
    "ShareStatus",
    "Since",
    "Slogger",
    "SlowMember",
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
    "StoredAs",
    "Table",
    "Timed",
    "TlsConfig",
    "TlsError",
    "Unique",
    "UniqueViolation",
    "UnknownEvent",
    "Verification",
    "VersionChanged",
    "Versions",
    "WrongArgumentError",
    "WrongDirectory",
    "cli_main",
    "command",
    "connect_blocking",
    "on_activation",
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
