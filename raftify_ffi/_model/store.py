"""The user's state machine ("store"): the methods that it must have, and the values that they take and return."""

import functools
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable
from typing import NamedTuple, Protocol, runtime_checkable

from .._errors import InvalidArgument

Buffer = bytes | bytearray | memoryview
#: The values that `apply` may return.
Answer = Buffer | Awaitable[Buffer | None] | None
#: The values that `snapshot` may return. An iterable must iterate over a copy of the state, because it is consumed
#: after `snapshot` returns.
SnapshotData = Buffer | Iterable[Buffer] | AsyncIterable[Buffer]


class Applied(NamedTuple):
    """A command's position in the log. `apply` receives it if it has a second positional parameter."""

    #: The command's log index. It increases with every command, and is the same on every node.
    index: int  # type: ignore[assignment]  # tuple.index is not needed here
    #: The term of the leader that accepted the command.
    term: int
    #: The leader's clock when it accepted the command, in seconds since 1970. It never goes backwards and is the same
    #: on every node, so use it in `apply` instead of the system clock.
    time: float

    @property
    def version(self) -> int:
        """The version of the store that applies this command. It is 1 unless the store has `applies_versions`.

        A log entry changes the version, so it is the same on every node and in every replay.
        """
        return 1

    @property
    def format(self) -> int:
        """The library format in which the command is applied. The kit, replicated classes and SQL
        use it to replay old commands with their original results. A log entry raises it once every
        member requests the new format, so it is the same on every node and in every replay. It is
        always 1 for a store that implements `apply` itself, unless it enables the state quota."""
        return 1

    @property
    def replayed(self) -> bool:
        """Whether this node's log already reached this index at startup, so the command may have been applied before.

        Use it to avoid repeating side effects such as metrics. It does not prove that the command was applied here,
        because a command sometimes replaces an uncommitted one at the same index. It differs between nodes, so the
        state must not depend on it.
        """
        return False


class Replayed(Applied):
    """The position of a command at an index that the log had already reached at startup."""

    __slots__ = ()

    @property
    def replayed(self) -> bool:
        return True


@functools.cache
def placed(version: int, replayed: bool, format: int = 1) -> type[Applied]:
    """Returns the subclass of `Applied` for commands of that store version and library format.
    Both are class attributes, so they cost nothing per command."""
    kind = Replayed if replayed else Applied
    attributes = {name: number for name, number in (("version", version), ("format", format)) if number > 1}
    return type(kind.__name__, (kind,), {"__slots__": (), **attributes}) if attributes else kind


@runtime_checkable
class StateMachine(Protocol):
    """The interface of a byte-level store: `apply`, `snapshot` and `restore`.

    Any object with these methods works. This class exists for type checkers, and you need not inherit from it. Each
    method can be synchronous or `async`.

    These methods are optional:

    - `state_digest()` returns a hash of the state, of at most 64 bytes, and lets the members compare their states.
      For a large state, define `state_digest(cursor)` and return a `StateDigest` of one slice. If you change the
      hashing, raise the attribute `digest_version`, which defaults to 1.
    - `restore_chunks(iterator)` is called instead of `restore`, and receives the snapshot in chunks.
    - `applied_index()` is for a store that persists its own state. It is called once at startup, and returns the
      index of the last command whose effect is on disk, or 0. The store then receives only later commands, and
      `restore` is called only if the log starts after that index. Save `Applied.index` in the same transaction as
      the command's effect, and in your snapshots.
    - `query(data)` serves queries and watches. It takes and returns bytes, and must not change the state. If it is
      async, commands keep running while it awaits.
    - `state_size()` returns the size of the state in bytes, and is called after every batch of commands, so keep a
      running total. Together with `frees_space` it enables the state quota. Both must be synchronous. Once every
      member has them, the cluster activates a new library format, and a store without them cannot start there.
    - `frees_space(command)` returns whether a command is accepted above the quota, such as a delete. It is called only
      on the leader. It must be synchronous, and must not change the state.

    To change what a command does, list the versions that the store supports, oldest first:
    `applies_versions = (1, 2)`. `Applied.version` says which one to use for a command. `raft.set_version(2)`
    activates the next version on all nodes at the same log entry. With `activates_versions = True`, that happens
    automatically once every member supports it.
    """

    @property
    def apply(self) -> Callable[[bytes], Answer] | Callable[[bytes, Applied], Answer]:
        """Applies a command to the state. It must be deterministic.

        Commands arrive one at a time, in log order. Add a second positional parameter to receive an `Applied`.
        Return bytes, a buffer, or None for `b""`; `propose` returns that result to the caller.

        An exception is the command's outcome on every node, and `propose` raises it as `ApplyError`. Failures of
        this node are treated differently: an `OSError` with an `errno`, or an error that no command can cause, such
        as `MemoryError`. They stop the node, which applies the command again after a restart.
        """

    def snapshot(self) -> SnapshotData | Awaitable[SnapshotData]:
        """Returns the whole state, as bytes or as a sync or async iterator over a copy of the state.

        If the iterator has `close` or `aclose`, as generators do, that is called when the snapshot completes or
        fails, and before the node's `close()` returns.
        """

    def restore(self, snapshot: bytes, /) -> Awaitable[None] | None:
        """Replaces the state with that of a snapshot."""


def contiguous_bytes(value: object) -> bytes | None:
    """Returns the bytes of a contiguous buffer, copied unless they are `bytes` already. Returns
    None for anything else."""
    if isinstance(value, bytes):
        return value
    try:
        view = memoryview(value)  # type: ignore[arg-type]
    except TypeError:
        return None
    with view:
        return view.tobytes() if view.contiguous else None


def command_bytes(value: object) -> bytes:
    """Returns a command as bytes for the log. Raises `InvalidArgument` if it is not a contiguous buffer."""
    command = contiguous_bytes(value)
    if command is None:
        what = "a non-contiguous memoryview" if isinstance(value, memoryview) else type(value).__name__
        raise InvalidArgument(f"a command must be bytes or a contiguous buffer, not {what}; encode it first")
    return command
