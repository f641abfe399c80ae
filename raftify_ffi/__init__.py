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

from typing import TYPE_CHECKING, Final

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
from ._legacy.old_modules import register as _register_old_modules
from ._util.lazy_exports import export_lazily
from ._util.process_hooks import register as _register_process_hooks

if TYPE_CHECKING:
    from ._client.blocking import BlockingClient, connect_blocking
    from ._client.blocking_watch import BlockingWatch
    from ._client.client import RaftServiceClient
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
    from ._model.peers import InitialRole, Peer, Peers
    from ._model.raft_config import RaftConfig, ReadOnlyOption
    from ._model.status import (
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
    from ._model.store import Applied, StateMachine
    from ._model.ticket import ClusterJoinTicket
    from ._model.tls import TlsConfig
    from ._node.blocking import BlockingRaft
    from ._node.blocking_leadership import BlockingLeadership
    from ._node.leadership import Leadership
    from ._node.legacy_handle import RaftNode
    from ._node.raft import Raft, wait_for_termination
    from ._replicated.codec.json_type import Json
    from ._replicated.codec.since import Since
    from ._replicated.datastore.base import Datastore
    from ._replicated.definition.methods import Command, Query, command, on_activation, query
    from ._replicated.definition.replicated import Replicated
    from ._replicated.table.index_markers import Index, Unique
    from ._replicated.table.index_view import IndexView
    from ._replicated.table.typed import Table
    from ._replicated.timed import Timed
    from ._run import run
    from .cli import cli_main
    from .compat import AbstractLogEntry, AbstractStateMachine

#: The same imports, which run when a name is first used.
_EXPORTS: Final = {
    "_client.blocking": ("BlockingClient", "connect_blocking"),
    "_client.blocking_watch": ("BlockingWatch",),
    "_client.client": ("RaftServiceClient",),
    "_legacy.deserializers": (
        "set_confchange_context_deserializer",
        "set_confchangev2_context_deserializer",
        "set_entry_context_deserializer",
        "set_entry_data_deserializer",
        "set_fsm_deserializer",
        "set_log_entry_deserializer",
        "set_message_context_deserializer",
        "set_snapshot_data_deserializer",
    ),
    "_legacy.loggers": ("AbstractLogger", "OverflowStrategy", "Severity", "Slogger"),
    "_legacy.messages": (
        "ConfChangeRequest",
        "ConfChangeSingle",
        "ConfChangeTransition",
        "ConfChangeType",
        "ConfChangeV2",
        "ConfState",
        "Entry",
        "EntryType",
        "Message",
        "MessageType",
        "Snapshot",
        "SnapshotMetadata",
    ),
    "_model.config": ("Config",),
    "_model.digests": (
        "CheckProgress",
        "CheckResult",
        "DigestPart",
        "RepairStatus",
        "ReplacedState",
        "StateDifference",
        "StateDigest",
        "Verification",
    ),
    "_model.events": (
        "BackupSaved",
        "DiskHung",
        "DiskRecovered",
        "Event",
        "HeldBack",
        "LeaderChanged",
        "MemberReachable",
        "MembersChanged",
        "MemberUnreachable",
        "NodeDiverged",
        "PeerRefused",
        "PresentState",
        "RepairFinished",
        "RepairStarted",
        "RoleChanged",
        "SnapshotDamaged",
        "SnapshotInstalled",
        "SnapshotNotSent",
        "SnapshotNotTaken",
        "SnapshotTaken",
        "StateReplaced",
        "StatesAgree",
        "StatesDiffer",
        "UnknownEvent",
        "VersionChanged",
    ),
    "_model.peers": ("InitialRole", "Peer", "Peers"),
    "_model.raft_config": ("RaftConfig", "ReadOnlyOption"),
    "_model.status": (
        "DiskStatus",
        "FailingTask",
        "LibraryFormat",
        "PeerStatus",
        "QuotaStatus",
        "ReplyStatus",
        "Role",
        "ShareStatus",
        "SlowMember",
        "SnapshotInfo",
        "Status",
        "Versions",
    ),
    "_model.store": ("Applied", "StateMachine"),
    "_model.ticket": ("ClusterJoinTicket",),
    "_model.tls": ("TlsConfig",),
    "_node.leadership": ("Leadership",),
    "_node.legacy_handle": ("RaftNode",),
    "_node.blocking": ("BlockingRaft",),
    "_node.blocking_leadership": ("BlockingLeadership",),
    "_node.raft": ("Raft", "wait_for_termination"),
    "_replicated.codec.since": ("Since",),
    "_replicated.codec.json_type": ("Json",),
    "_replicated.datastore.base": ("Datastore",),
    "_replicated.definition.methods": ("Command", "Query", "command", "on_activation", "query"),
    "_replicated.definition.replicated": ("Replicated",),
    "_replicated.table.index_markers": ("Index", "Unique"),
    "_replicated.table.index_view": ("IndexView",),
    "_replicated.table.typed": ("Table",),
    "_replicated.timed": ("Timed",),
    "_run": ("run",),
    "cli": ("cli_main",),
    "compat": ("AbstractLogEntry", "AbstractStateMachine"),
}
#: `Raft.build` needs these modules for a class, and importing them there would block a running event loop. So each is
#: imported once a program has used both names. A client never uses the first, nor a node of bytes the second.
_PRELOADS: Final = {
    ("Raft", "Replicated"): "_node.classes.class_driver",
    ("Raft", "Timed"): "_node.classes.class_driver",
    ("Raft", "kit"): "_node.classes.class_driver",
    ("Raft", "Datastore"): "_node.classes.datastore_driver",
}

export_lazily(__name__, _EXPORTS, subpackages=("cli", "compat", "kit", "testing"), preloads=_PRELOADS)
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
