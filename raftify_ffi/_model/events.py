"""The events that `raft.events()` yields. Each iterator has its own bounded queue, and starts with the current status.

The engine sends each event as JSON, and `_CLASS_BY_NAME` names its class. An event that is not listed there
becomes an `UnknownEvent`.
"""

import asyncio
import json
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from .._errors import InvalidArgument, RaftError, RaftTimeout, plain_copy
from .._util.threads import resolve, tell
from .reentrancy import refuse_inside_store
from .status import Role, Status


@dataclass(frozen=True)
class Event:
    """The base class of the events that `Raft.events` yields."""


@dataclass(frozen=True)
class PresentState(Event):
    """The node's current status. It is the first event of every iterator.

    If you consume events too slowly, the backlog is dropped and replaced by one of these, which reflects the dropped
    events.
    """

    status: Status


@dataclass(frozen=True)
class LeaderChanged(Event):
    """This node sees a new leader, or the same leader in a new term. `leader_id` is None if it has no leader."""

    term: int
    leader_id: int | None


@dataclass(frozen=True)
class RoleChanged(Event):
    """This node's role changed, for example to leader."""

    term: int
    role: Role


@dataclass(frozen=True)
class MembersChanged(Event):
    """A member was added or removed, or its role or address changed.

    `index` is the log index of the change. The other fields describe all members after it.
    """

    index: int
    voters: tuple[int, ...]
    learners: tuple[int, ...]
    addresses: Mapping[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class MemberUnreachable(Event):
    """This node has had no connection to a member for half a second, or none in the first 10 seconds.

    Every node reports its own view, once for each outage. Other nodes may still reach the member. `Status.peers` has
    the current state of each connection.
    """

    node_id: int
    addr: str
    reason: str


@dataclass(frozen=True)
class MemberReachable(Event):
    """This node is connected to a member again after a `MemberUnreachable`. The member may still be catching up.

    If the member is removed instead, there is only a `MembersChanged`.
    """

    node_id: int
    addr: str


@dataclass(frozen=True)
class SnapshotTaken(Event):
    """This node took a snapshot of its store. `index` is the last entry that it contains."""

    index: int
    #: The size in bytes.
    size: int


@dataclass(frozen=True)
class SnapshotInstalled(Event):
    """A snapshot from the leader replaced the store's state."""

    index: int
    size: int


@dataclass(frozen=True)
class SnapshotNotTaken(Event):
    """A snapshot could not be taken. The node keeps running, and retries later."""

    index: int
    reason: str


@dataclass(frozen=True)
class SnapshotDamaged(Event):
    """The newest snapshot was corrupt or missing at startup, so an older one was restored.

    No data is lost, because the log still has every entry after the older snapshot. Until the node restarts, every
    iterator yields this event directly after its `PresentState`.
    """

    #: The index of the damaged snapshot.
    index: int
    #: The index of the snapshot that was restored instead.
    stands_in: int
    #: What is wrong, including the name of the file.
    reason: str


@dataclass(frozen=True)
class SnapshotNotSent(Event):
    """The transfer of a snapshot to a peer was abandoned. A newer snapshot will be sent."""

    peer: int
    index: int
    reason: str


@dataclass(frozen=True)
class PeerRefused(Event):
    """This node permanently rejected a peer, or was rejected by it. `reason` says why."""

    peer: int
    reason: str


@dataclass(frozen=True)
class DiskHung(Event):
    """The disk is not responding. Until it recovers, the node commits nothing and does not lead other nodes."""

    millis: int


@dataclass(frozen=True)
class DiskRecovered(Event):
    """The disk is responding again after a `DiskHung`."""


@dataclass(frozen=True)
class VersionChanged(Event):
    """A new version of the store is active for all commands after `index`."""

    index: int
    version: int


@dataclass(frozen=True)
class HeldBack(Event):
    """This node's application does not support the active version of the store, or its state differs from that of an
    agreeing majority.

    The node keeps storing entries and voting, but serves no calls. `reason` says what to do.
    """

    version: int
    reason: str


@dataclass(frozen=True)
class NodeDiverged(Event):
    """A command's outcome on member `node_id` differed from the majority's.

    `index` is the first such command. That member stops with `StateDiverged`.
    """

    node_id: int
    index: int


@dataclass(frozen=True)
class StatesDiffer(Event):
    """The members' states differ in the part named `label`. All nodes keep running, but one that differs from an
    agreeing majority is held back.

    `groups` holds the node ids, grouped by equal content. See `Status.verification` for all known differences.
    """

    index: int
    label: str
    groups: tuple[tuple[int, ...], ...]


@dataclass(frozen=True)
class StatesAgree(Event):
    """The members' states are equal again after a `StatesDiffer`."""

    index: int


@dataclass(frozen=True)
class StateReplaced(Event):
    """This node saved its state at `index` to `backup`, to accept a snapshot from `source`, whose state may differ.

    Each start repeats this event until you call `acknowledge_replaced_states`.
    """

    index: int
    source: int
    backup: str


@dataclass(frozen=True)
class RepairStarted(Event):
    """The state of member `source` replaces that of all other members at `index`. Commands wait until it has."""

    index: int
    source: int


@dataclass(frozen=True)
class BackupSaved(Event):
    """This node saved its own state to `path`, before the repair at `index` replaces it."""

    index: int
    path: str


@dataclass(frozen=True)
class RepairFinished(Event):
    """This node has finished its part of the repair at `index`, and applies commands again."""

    index: int
    source: int


@dataclass(frozen=True)
class UnknownEvent(Event):
    """An event that this version of the package does not recognize. `facts` holds its data."""

    facts: Mapping[str, Any]


_CLASS_BY_NAME: Final[Mapping[str, type[Event]]] = {
    "leader_changed": LeaderChanged,
    "role_changed": RoleChanged,
    "members_changed": MembersChanged,
    "member_unreachable": MemberUnreachable,
    "member_reachable": MemberReachable,
    "snapshot_taken": SnapshotTaken,
    "snapshot_installed": SnapshotInstalled,
    "snapshot_failed": SnapshotNotTaken,
    "snapshot_damaged": SnapshotDamaged,
    "snapshot_not_sent": SnapshotNotSent,
    "peer_refused": PeerRefused,
    "disk_hung": DiskHung,
    "disk_recovered": DiskRecovered,
    "version_changed": VersionChanged,
    "held_back": HeldBack,
    "state_diverged": NodeDiverged,
    "states_differ": StatesDiffer,
    "states_agree": StatesAgree,
    "state_replaced": StateReplaced,
    "repair_started": RepairStarted,
    "backup_saved": BackupSaved,
    "repair_finished": RepairFinished,
}


def event_from_json(text: bytes) -> Event:
    facts = json.loads(text)
    try:
        return msgspec.convert(facts, _CLASS_BY_NAME[facts["event"]], str_keys=True)
    except KeyError, TypeError, msgspec.ValidationError:
        return UnknownEvent(facts)


class EventStream:
    """An async iterator over a node's events, bound to one event loop. It ends when the node is closed. If an error
    stopped the node, it raises that error.
    """

    CAPACITY: Final = 1024

    def __init__(
        self,
        status: Callable[[], Status],
        on_event: Callable[[Event | None], None] | None = None,
        timeout: float | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._status = status
        self._items: deque[Event] = deque([PresentState(status())])
        self._stale = False
        self._waiter: asyncio.Future[None] | None = None
        self._ended = False
        self._error: RaftError | None = None
        self._on_event = on_event
        self._timeout = timeout

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def begin(self) -> None:
        """Refreshes the status in the first item, now that this stream receives all later events."""
        self._items[0] = PresentState(self._status())

    def put(self, event: Event) -> None:
        """Adds an event. Called on the stream's own event loop."""
        if self._on_event is not None:
            self._on_event(event)
        elif len(self._items) >= self.CAPACITY or self._stale:
            # The consumer is too slow. Drop the backlog, and give it the current status when it next reads.
            self._items.clear()
            self._stale = True
        else:
            self._items.append(event)
        self._wake()

    def end(self, error: RaftError | None) -> None:
        if self._ended:
            return
        self._ended, self._error = True, error
        if self._on_event is not None:
            self._on_event(None)
        self._wake()

    def limit(self, seconds: float | None) -> None:
        """Sets the timeout in seconds for the next items."""
        self._timeout = seconds

    def _wake(self) -> None:
        if self._waiter is not None:
            resolve(self._waiter)

    def __aiter__(self) -> EventStream:
        return self

    async def __anext__(self) -> Event:
        refuse_inside_store("events()")
        if self._waiter is not None:
            raise InvalidArgument(
                "another task is already waiting on this event iterator; call raft.events() once per task"
            )
        while True:
            if self._stale:
                self._stale = False
                self._items.clear()
                return PresentState(self._status())
            if self._items:
                return self._items.popleft()
            if self._ended:
                await asyncio.sleep(0)  # let other tasks run before raising
                if self._error is not None:
                    error, self._error = self._error, None
                    raise plain_copy(error)
                raise StopAsyncIteration
            self._waiter = self._loop.create_future()
            try:
                # Unlike `asyncio.timeout`, this prefers an event that arrives together with the deadline.
                done, _ = await asyncio.wait([self._waiter], timeout=self._timeout)
            finally:
                self._waiter = None
            if not done:
                raise RaftTimeout(f"no event arrived within {self._timeout:g} s", retryable=True)


class EventHub:
    """The event streams of a node. They are held weakly, so an abandoned stream is garbage collected.

    The lock is reentrant, because a signal handler or finalizer may run while it is held and ask for events. The data
    that it guards is therefore only changed or copied in single atomic steps.
    """

    def __init__(self, home: asyncio.AbstractEventLoop) -> None:
        self._home = home
        self._streams: list[weakref.ref[EventStream]] = []
        #: Damage that was found at startup, before any stream could subscribe. The status does not show it.
        self._found: list[SnapshotDamaged] = []
        self._over = False
        #: The error that ended the node, for streams that are added later.
        self._error: RaftError | None = None
        self._lock = threading.RLock()

    def add(self, stream: EventStream) -> None:
        """Adds a stream. Called on the stream's own event loop."""
        # The callback refers to the list rather than to this object, so a stream that is kept does not keep this object
        # alive.
        entry = weakref.ref(stream, self._streams.remove)
        with self._lock:
            # Add the stream before checking whether the node has stopped. If it stops in between, on this thread,
            # either the shutdown sees the stream or this check sees the shutdown.
            self._streams.append(entry)
            found, over = self._found.copy(), self._over
        for event in found:
            stream.put(event)
        if over:
            stream.end(self._error)

    def _each(self, streams: list[EventStream], method: str, argument: object) -> None:
        for stream in streams:
            if stream.loop is self._home:
                getattr(stream, method)(argument)
            else:
                tell(stream.loop, getattr(stream, method), argument)

    def publish(self, event: Event) -> None:
        with self._lock:
            streams = self._streams.copy()
            if isinstance(event, SnapshotDamaged):
                self._found.append(event)
        self._each(_alive(streams), "put", event)

    def end(self, error: RaftError | None) -> None:
        self._each(self._last_streams(error), "end", error)

    def end_from_anywhere(self) -> None:
        """Ends all streams from a thread that is not the home loop's. The home loop may be closed."""
        for stream in self._last_streams():
            tell(stream.loop, stream.end, None)

    def _last_streams(self, error: RaftError | None = None) -> list[EventStream]:
        """Marks the node as stopped, for streams that are added later, and returns the existing streams."""
        with self._lock:
            self._error, self._over = error, True
            streams = self._streams.copy()
        return _alive(streams)


def _alive(entries: list[weakref.ref[EventStream]]) -> list[EventStream]:
    return [stream for entry in entries if (stream := entry()) is not None]
