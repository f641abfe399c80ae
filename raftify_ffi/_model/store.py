"""The user's state machine ("store"): the methods that it must have, and its validation before a node starts."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol, runtime_checkable

from .._errors import InvalidArgument, InvalidConfig
from .._util import introspect
from .prepare import PREPARE_FORMAT, PrepareBatch, Verdict
from .store_kind import BYTE_STORE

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
        member supports the new format, so it is the same on every node and in every replay. It is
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
      member has them, the cluster activates library format 2, and a store without them can no longer start there.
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


class WatchIndex(Protocol):
    """Tracks which watched queries a batch of commands may have changed."""

    def add(self, token: int, data: bytes) -> None: ...

    def changed_by(self, commands: int) -> bytes | None: ...


class StoreMethods(NamedTuple):
    """The methods of a store, looked up once."""

    apply: Callable[..., Any]
    #: Whether `apply` has a second parameter for an `Applied`.
    wants_applied: bool
    snapshot: Callable[[], Any]
    restore: Callable[[bytes], Any]
    restore_chunks: Callable[[Any], Any] | None
    applied_index: Callable[[], Any] | None
    #: The versions that the store can apply, oldest first, each with a hash of its definition or an empty string. Empty
    #: if the store declares no versions.
    versions: tuple[tuple[int, str], ...] = ()
    #: Whether the next version is activated as soon as every member supports it.
    activates: bool = False
    #: Called when a version is activated, with the version, the index and the library format.
    upgrade: Callable[[int, int, int], Awaitable[None]] | None = None
    #: Answers a query. None if the store does not support queries.
    query: Callable[..., Any] | None = None
    #: Whether `query` runs on a thread while no commands are applied. Its second argument is then a callback, which it
    #: calls once it no longer needs the state.
    query_on_thread: bool = False
    #: The index of watched queries. None if the store cannot tell which results a command changes.
    watched: WatchIndex | None = None
    #: What the store is (`store_kind.py`). It must match the node's directory and the other members.
    kind: str = BYTE_STORE
    #: The newest library format that the store supports. It must support all older ones too.
    format: int = 1
    #: The newest library format that the store wants activated, if that is older than `format`.
    requested_format: int | None = None
    #: Whether the node may raise the format of an existing cluster from the start. If not, the store
    #: turns on the setting `activate_format` once it has recognised the log as its own.
    activates_format: bool = True
    #: The node rejects commands from clients that start with these bytes, so that only members can
    #: propose them. Empty if no commands are reserved.
    reserved_prefix: bytes = b""
    #: Returns the size of the state in bytes, for the quota. It is called after every batch, so it must be cheap.
    state_size: Callable[[], int] | None = None
    #: Whether a command is accepted above the quota. Not used if the store has `prepare`.
    frees_space: Callable[[bytes], bool] | None = None
    #: Whether `state_size` counts memory. Without a `state_quota`, the node then warns before memory runs out.
    in_memory: bool = False
    #: Hashes the slice of the state at a cursor, and returns bytes or a `StateDigest`. None if the store has no digests.
    digest: Callable[[bytes], Any] | None = None
    #: Identifies how `digest` hashes. States are compared only while all members have the same number.
    digest_version: int = 1
    #: A faster form of `apply`, which needs no `Applied` objects. Takes the index, term and time in microseconds of each
    #: command of a batch, the version and the library format. Returns the function to call with each command.
    begin_batch: Callable[[Iterator[tuple[int, int, int]], int, int], Callable[[bytes], bytes]] | None = None

    # The remaining fields are for the library's own durable stores.
    #: Applies a whole batch of (command, `Applied`) pairs. Returns a function that is then called instead of `apply`,
    #: and returns the outcomes in the same order.
    apply_all: Callable[[Sequence[tuple[bytes, Applied]]], Any] | None = None
    #: Called with the index that the store has reached, before a snapshot is taken and after one is restored. The last
    #: entries need not have been commands.
    reached: Callable[[int], None] | None = None
    #: Called on the leader before commands are logged, from library format 2 on. Returns one verdict for each.
    prepare: Callable[[PrepareBatch], Sequence[Verdict] | Awaitable[Sequence[Verdict]]] | None = None
    #: Drops everything that `prepare` has left uncommitted. Accepted commands may still be applied afterwards.
    discard: Callable[[], Awaitable[None] | None] | None = None
    #: Called when the node begins to stop, so that a running `prepare` can return early.
    interrupt: Callable[[], None] | None = None
    #: Called at startup with the command at which the node has diverged, and a path for a backup. If a known bug
    #: explains that, it saves and empties the store, and returns True. `applied_index` is then called again.
    reset_diverged: Callable[[bytes, Path], Awaitable[bool]] | None = None
    #: Called when the node has stopped, or failed to start.
    closed: Callable[[], Awaitable[None]] | None = None


def _versions_of(store: object) -> tuple[tuple[int, str], ...]:
    named = getattr(store, "applies_versions", None)
    if named is None:
        return ()
    if not isinstance(named, (tuple, list)) or not named or not all(type(one) is int and one > 0 for one in named):
        raise InvalidConfig(
            f"store: {type(store).__name__}.applies_versions is {named!r}, but must list the versions that the store "
            "supports, oldest first: applies_versions = (1, 2)",
            field="store",
            value=store,
        )
    return tuple((one, "") for one in named)


def _method(store: object, name: str, needed: bool = True) -> Callable[..., Any] | None:
    method = getattr(store, name, None)
    if method is None and not needed:
        return None
    if not callable(method):
        raise InvalidConfig(
            f"store: {type(store).__name__} has no method {name}(); a store needs apply(bytes), snapshot() and restore(bytes)",
            field="store",
            value=store,
        )
    return method  # type: ignore[no-any-return]


def _query_of(store: object) -> Callable[..., Any] | None:
    """Returns the store's query method. A `query` method with a different signature is assumed to be the application's
    own, and is not exposed.
    """
    method = getattr(store, "query", None)
    if not callable(method):
        return None
    try:
        signature = introspect.signature(method)
        signature.bind(b"")
    except TypeError:
        return None
    except ValueError:
        return method  # type: ignore[no-any-return]  # a function written in C may have no signature to check
    said = next(iter(signature.parameters.values())).annotation
    named = said if isinstance(said, str) else repr(said)
    takes_bytes = said is inspect.Parameter.empty or any(one in named for one in ("bytes", "Buffer", "memoryview"))
    return method if takes_bytes else None


def _digest_of(store: object) -> Callable[[bytes], Any] | None:
    """Returns the store's `state_digest` as a function of the cursor, which the method itself need not take."""
    method = getattr(store, "state_digest", None)
    if not callable(method):
        return None
    try:
        introspect.signature(method).bind(b"")
    except TypeError:
        _check_call(store, "state_digest", method, ())
        return lambda cursor: method()
    except ValueError:
        pass  # a function written in C may have no signature to check
    return method  # type: ignore[no-any-return]


def _digest_version_of(store: object) -> int:
    version = getattr(store, "digest_version", 1) if hasattr(store, "state_digest") else 1
    if type(version) is not int or not 0 < version < 2**32:
        text = (
            f"store: {type(store).__name__}.digest_version is {version!r}; it must be an integer from 1 to {2**32 - 1}"
        )
        raise InvalidConfig(text, field="store", value=store)
    return version


def _function(method: Callable[..., Any]) -> Callable[..., Any]:
    """Returns the function behind bound methods, partials, wrappers and callable objects."""
    while True:
        if isinstance(method, functools.partial):
            method = method.func
        elif hasattr(method, "__wrapped__"):
            method = method.__wrapped__
        elif inspect.ismethod(method):
            method = method.__func__
        elif not inspect.isroutine(method) and not inspect.isclass(method):
            return type(method).__call__
        else:
            return method


def takes_applied(apply: Callable[..., Any]) -> bool:
    """Returns whether `apply` has a second positional parameter. `*args` does not count: a wrapper
    with `*args` would be given an argument that the wrapped function does not expect."""
    try:
        parameters = introspect.signature(apply).parameters.values()
    except (TypeError, ValueError):
        return False
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    return len(positional) >= 2


def _check_call(store: object, name: str, method: Callable[..., Any] | None, arguments: tuple[str, ...]) -> None:
    """Raises `InvalidConfig` if the method cannot be called with these arguments. This is checked before the first
    command, because a command that no node can apply would stay in the log permanently.
    """
    if method is None:
        return
    try:
        signature = introspect.signature(method)
    except (TypeError, ValueError):
        return  # a function written in C may have no signature to check
    try:
        signature.bind(*arguments)
    except TypeError as error:
        kind = type(store).__name__
        raise InvalidConfig(
            f"store: {kind}.{name}{signature} is called as {name}({', '.join(arguments)}): {error}; change its parameters",
            field="store",
            value=store,
        ) from None


def _quota_methods(store: object) -> tuple[Callable[..., Any] | None, Callable[..., Any] | None]:
    """Returns `state_size` and `frees_space`, or neither. Enabling the quota cannot be undone, so a `state_size`
    without `frees_space` is assumed to be the application's own.
    """
    frees_space = getattr(store, "frees_space", None)
    state_size = getattr(store, "state_size", None) if callable(frees_space) else None
    if not callable(state_size) or not callable(frees_space):
        return None, None
    _check_call(store, "state_size", state_size, ())
    _check_call(store, "frees_space", frees_space, ("command",))
    if any(inspect.iscoroutinefunction(_function(method)) for method in (state_size, frees_space)):
        raise InvalidConfig(
            f"store: {type(store).__name__}.state_size and frees_space must be synchronous; remove async",
            field="store",
            value=store,
        )
    return state_size, frees_space


def inspect_store(store: object) -> StoreMethods:
    """Returns the store's methods. Raises `InvalidConfig` if one is missing or unusable."""
    if inspect.isclass(store):
        raise InvalidConfig(
            f"store: {store.__name__} is a class; pass an instance instead: {store.__name__}()",
            field="store",
            value=store,
        )
    of_the_library = getattr(store, "__raftify_methods__", None)
    if of_the_library is not None:
        return of_the_library()  # type: ignore[no-any-return]
    apply = _method(store, "apply")
    snapshot = _method(store, "snapshot")
    restore = _method(store, "restore")
    assert apply is not None and snapshot is not None and restore is not None
    wants_applied = takes_applied(apply)
    restore_chunks = _method(store, "restore_chunks", needed=False)
    applied_index = _method(store, "applied_index", needed=False)
    state_size, frees_space = _quota_methods(store)
    for name, method, arguments in (
        ("apply", apply, ("command", "applied") if wants_applied else ("command",)),
        ("snapshot", snapshot, ()),
        ("restore", restore, ("snapshot",)),
        ("restore_chunks", restore_chunks, ("chunks",)),
        ("applied_index", applied_index, ()),
    ):
        _check_call(store, name, method, arguments)
    body = _function(snapshot)
    if inspect.isgeneratorfunction(body) or inspect.isasyncgenfunction(body):
        raise InvalidConfig(
            f"store: {type(store).__name__}.snapshot must not be a generator function, because it would read the "
            "state while commands change it; copy the state first, and return an iterator over the copy",
            field="store",
            value=store,
        )
    return StoreMethods(
        apply=apply,
        wants_applied=wants_applied,
        snapshot=snapshot,
        restore=restore,
        restore_chunks=restore_chunks,
        applied_index=applied_index,
        versions=_versions_of(store),
        activates=getattr(store, "activates_versions", False) is True,
        query=_query_of(store),
        state_size=state_size,
        frees_space=frees_space,
        format=1 if state_size is None else PREPARE_FORMAT,
        digest=_digest_of(store),
        digest_version=_digest_version_of(store),
    )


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
