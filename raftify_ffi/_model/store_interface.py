"""`Store`: the one interface between a node and its state, and the optional `Digests`, `Quota` and `Prepare`.

It is implemented for replicated classes (`_machine/base.py`), for SQL (`_sql/node_store.py`), and for an
application's own store (`_apply/byte_store.py`). Apart from queries and `check_switch`, a node calls one method at a time.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from .digests import StateDigest
from .isolation import Isolation
from .prepare import FULL, DiskRoom, PrepareBatch, Verdict
from .sizes import DEFAULT_MAX_PROPOSAL_BYTES
from .status import DiskStatus
from .store import Answer, Applied, Buffer, SnapshotData, placed
from .store_kind import BYTE_STORE
from .store_requests import ENTRY, ENTRY_POSITION, table_of

#: Applies the next command of a batch. Its result or exception is the command's outcome.
Apply = Callable[[bytes], Answer]


class Batch(NamedTuple):
    """Consecutive commands of one store version and library format. A store decodes only what it needs."""

    #: One `raftify_entry` for each command, and the buffer that their offsets refer to.
    table: bytes
    data: bytes
    version: int
    format: int
    #: Commands up to this index count as replayed.
    held_index: int = 0

    @classmethod
    def of(cls, *commands: tuple[bytes, Applied]) -> Batch:
        """Builds a batch without a node. It has the version and the format of its first command."""
        _, first = commands[0]
        return cls(table_of(commands), b"".join([command for command, _ in commands]), first.version, first.format)

    def positions(self) -> Iterator[tuple[int, int, int]]:
        """Iterates over the index, the term and the time in microseconds of each command."""
        return ENTRY_POSITION.iter_unpack(self.table)

    def applied(self) -> Iterator[Applied]:
        """Iterates over the `Applied` of each command."""
        table, _, version, format, held_index = self
        if ENTRY_POSITION.unpack_from(table)[0] > held_index:
            # Equivalent to `Applied(…)`, but saves one call.
            new, kind = tuple.__new__, placed(version, False, format)
            return (new(kind, (index, term, time_us / 1e6)) for index, term, time_us in self.positions())
        return (
            placed(version, index <= held_index, format)(index, term, time_us / 1e6)
            for index, term, time_us in self.positions()
        )

    def commands(self) -> list[tuple[bytes, Applied]]:
        payloads = (self.data[offset : offset + size] for _, offset, size, _, _ in ENTRY.iter_unpack(self.table))
        return list(zip(payloads, self.applied(), strict=True))


class Digests(ABC):
    """Lets members compare their states (S25, state digests)."""

    #: Identifies how `digest` hashes. States are compared only while all members have the same number.
    digest_version: int

    @abstractmethod
    def digest(self, cursor: bytes) -> Buffer | StateDigest | Awaitable[Buffer | StateDigest]:
        """Hashes the slice of the state at a cursor."""


class Quota(ABC):
    """Lets the leader limit the size of the state (S28, state quota)."""

    #: Whether `state_size` counts memory. Without a `state_quota`, the node then derives one from its memory.
    in_memory = False
    #: If this is not 0, the leader asks `judge` about commands of at least that many bytes below the quota too.
    judged_command_size = 0
    #: Whether it asks about every command instead.
    judges_all_commands = False

    @abstractmethod
    def state_size(self) -> int:
        """Returns the size of the state in bytes. It is called after every batch, so it must be cheap."""

    def snapshot_overhead(self) -> int:
        """Returns the bytes by which a durable store's snapshot exceeds `state_size`. It must be as cheap."""
        return 0

    def frees_space(self, command: bytes) -> bool:
        """Returns whether a command is accepted above the quota. A store with `Prepare` decides that there instead."""
        return False

    def room(self) -> int | None:
        """Returns the bytes left below the tightest limit that `judge` enforces besides the quota, if there is one. It is
        called after every batch, so it must be cheap.
        """
        return None

    def judge(self, batch: PrepareBatch, is_exempt: Callable[[bytes], bool]) -> Sequence[Verdict]:
        """Decides which commands the leader logs. It is asked while the state is full, about large commands, and whenever
        the commands in flight might not fit into `room`. `is_exempt` calls `frees_space`, and logs its exceptions.
        """
        return [command if not batch.full or is_exempt(command) else FULL for command, _ in batch.proposals]


class Prepare(ABC):
    """Lets the leader check or rewrite commands before they are logged, from library format 2 on (S27, prepare step)."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction stays open for later batches. A planned change of leader waits for it (S36)."""
        return False

    @abstractmethod
    def prepare(self, batch: PrepareBatch) -> list[Verdict] | Awaitable[list[Verdict]]:
        """Returns one verdict for each command."""

    @abstractmethod
    def discard(self) -> Awaitable[None] | None:
        """Drops everything that `prepare` has left uncommitted. Accepted commands may still be applied afterwards."""

    @abstractmethod
    def interrupt(self) -> None:
        """Called when the node begins to stop, so that a running `prepare` can return early."""


class WatchIndex(Protocol):
    """Tracks which watched queries a batch of commands may have changed."""

    def add(self, token: int, data: bytes) -> None: ...

    def changed_by(self, commands: int) -> bytes | None: ...


class Host(NamedTuple):
    """What a store may use of its node. Only `warn`, `state_quota` and `disk_status` are thread-safe."""

    max_proposal_size: int = DEFAULT_MAX_PROPOSAL_BYTES
    #: Logs a warning.
    warn: Callable[[str], None] = lambda text: None
    #: Sets or clears what one part of the store says in the node's status. An alarm also makes `raftify_cli health` fail.
    report: Callable[[str, str, bool], None] = lambda part, text, is_alarm: None
    #: Stops the node, because the store has found a local fault outside `apply`.
    fail: Callable[[Exception], None] = lambda error: None
    #: Returns the cluster's quota, if one is enforced.
    state_quota: Callable[[], int | None] = lambda: None
    #: Limits the node's room to what the store can apply, until it is called with None. Without any, the node pauses.
    set_disk_room: Callable[[DiskRoom | None], None] = lambda room: None
    #: Returns the engine's latest measurement. Unless its state is `ok`, the store should free what it can.
    disk_status: Callable[[], DiskStatus | None] = lambda: None
    #: A path on the disk whose free space the node watches itself. Empty if it is unknown.
    log_dir: str = ""
    #: The node's address, for the commands that messages suggest.
    addr: str = "ADDR"


class SwitchRequest(NamedTuple):
    """Asks a store whether it is ready for the switch (S35, switch)."""

    #: The log index of the leader's latest request, or 0. Once it changes, no earlier result may be reused.
    log_index: int
    #: The node's data directory.
    directory: Path
    members: Sequence[int]


@dataclass(frozen=True, kw_only=True)
class StoreFacts:
    """What a store's code supports and requests. It never changes, and the node tells the engine at startup."""

    #: The versions that the store can apply, oldest first, each with a hash of its definition or an empty string.
    supported_versions: tuple[tuple[int, str], ...] = ()
    #: Every hash that a cluster may have recorded for each of these versions.
    possible_hashes: Mapping[int, frozenset[str]] = field(default_factory=dict)
    #: The versions whose whole hash matters only until they are active, each with the start that identifies it.
    hash_prefixes: Mapping[int, str] = field(default_factory=dict)
    #: The versions that must not be activated, each with the reason.
    obstacles: Mapping[int, str] = field(default_factory=dict)
    #: Whether the next version is activated as soon as every member supports it.
    activates_versions: bool = False
    #: The versions whose activation the members rehearse first. The engine must not activate them automatically.
    rehearsed_versions: frozenset[int] = frozenset()

    #: The newest library format that the store wants activated, if that is older than `Store.format`.
    requested_format: int | None = None
    #: What to log if the store lacks the version that its directory has recorded.
    mismatch_advice: str = ""
    #: Whether the node may raise the format of an existing cluster from the start. If not, the store turns on the
    #: setting `activate_format` once it has recognised the log as its own.
    activates_format: bool = True

    #: Commands that start with one of these renew leases, so an overloaded leader logs them first.
    renewal_prefixes: tuple[bytes, ...] = ()


class Store(ABC):
    """The state of one node."""

    #: What the store is (`store_kind.py`). It must match the node's directory and the other members.
    kind: str = BYTE_STORE
    #: The application's object, which only one running node may use.
    application_object: object = None
    facts = StoreFacts()
    #: The last of the supported versions, if it needs the same bytes on every node (S35, switch). Otherwise 0.
    switch_version = 0
    #: The newest library format that the store supports. It must support all older ones too.
    format: int = 1
    #: Only members may propose commands that start with these bytes. Empty if no commands are reserved.
    reserved_prefix: bytes = b""
    #: A client needs the admin role for commands and queries that start with these bytes. Empty if it needs that for none.
    admin_prefix: bytes = b""
    #: Whether the store persists its own state. Otherwise it starts empty.
    is_durable = False
    answers_queries = True
    #: Whether `query` is a `Work` that runs on a thread. Without `isolation`, no commands are applied meanwhile.
    queries_on_thread = False
    #: The node of a durable store sets this before it calls `open`.
    host = Host()

    # The optional interfaces. They are attributes because ByteStore detects them at run time.
    digests: Digests | None = None
    quota: Quota | None = None
    prepare_step: Prepare | None = None
    watched: WatchIndex | None = None
    isolation: Isolation[Any] | None = None
    #: Called at startup with the command at which the node has diverged, and a path for a backup. If a known bug
    #: explains that, it saves and empties the store, and returns True. `open` is then called again.
    reset_diverged: Callable[[bytes, Path], Awaitable[bool]] | None = None

    @property
    def undoes_failed_commands(self) -> bool:
        """Whether a command that raises now would leave the state as it was."""
        return False

    @abstractmethod
    def begin_batch(self, batch: Batch) -> Apply | Awaitable[Apply]:
        """Returns a function that the node calls with each command, in order. Between two calls, it may run readers.

        A store that applies the whole batch here returns a function that reports the outcomes.
        """

    @abstractmethod
    def snapshot(self) -> SnapshotData | Awaitable[SnapshotData]:
        """Captures the state. Commands resume while an iterator is consumed."""

    @abstractmethod
    async def restore_chunks(self, chunks: Any) -> None:
        """Replaces the state. `chunks` supports `async for`, and `for` on another thread."""

    @abstractmethod
    def query(self, data: bytes) -> Answer:
        """Answers a query, without changing the state."""

    def open(self) -> int | Awaitable[int]:
        """Called at startup if the store is durable. Returns the index of the last command whose effect is on disk."""
        return 0

    async def upgrade(self, version: int, index: int, format: int) -> None:
        """Called at the entry that activates a version. An exception is that entry's outcome."""
        return None

    async def check_switch(self, request: SwitchRequest) -> str | None:
        """Called repeatedly until `switch_version` is active, while other methods run. Returns what an operator must fix
        before the switch, an empty string if nothing, or None if the store cannot tell now."""
        return ""

    def reached(self, index: int) -> None:
        """Called with the applied index before a snapshot and after a restore. The last entries need not be commands."""
        return None

    async def close(self) -> None:
        """Called when the node has stopped, or failed to start."""
        return None

    def release_state(self) -> None:
        """Drops its references to the application's state, without changing that. The store is never used again."""
        return None
