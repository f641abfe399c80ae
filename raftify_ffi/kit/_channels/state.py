"""The state machine for publish and subscribe.

All channels share one buffer of recent messages, which are numbered consecutively. Each message points to the previous
one of its channel. The cluster keeps nothing for a subscriber: a subscriber has a *cursor*, and asks for the messages
after it. If the chain from the newest message breaks before it reaches the cursor, the subscriber has missed one.

Invariants:
- The number of a channel's newest message is remembered for longer than the message itself, so a busy channel causes no
  gap in a quiet one. The names are forgotten a generation at a time, and only once their messages are gone.
- A subscriber that has caught up has the cursor `channel_head`. Only that cursor gives an empty result, so it is the
  only one whose changes are watched and reported.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, Final

from ... import Refused, Replicated, command, query
from ..._capacity.eviction import Evictable
from ..._capacity.ledger import Account
from ..._capacity.plan import retained_for_quota
from ..._classes.definition.costs import costs, reserve_result
from ..._classes.definition.format_markers import Derived, added_in, internal_in
from ..._formats import BOOKKEEPING_EVICTION_FORMAT, HISTORY_ERASURE_FORMAT
from .._common.declaration import is_evictable, kit_part
from .._common.lengths import check_length
from .._common.name_index import NameIndex
from .._common.paging import PageSize, names_of_page

MAX_MESSAGE_BYTES: Final = 1 << 20
#: The size of the buffer, and of one generation of names.
_BUFFER_BYTES: Final = 16 << 20
#: What a message or a name counts for, in addition to its length.
_OVERHEAD_BYTES: Final = 256
_MAX_REPLY_BYTES: Final = 1 << 20
#: The most messages that one command evicts.
_MAX_EVICTED_MESSAGES: Final = 5000


@dataclass(frozen=True)
class Delivery:
    """The next messages for a subscriber."""

    #: Whether earlier messages may have been dropped before the subscriber read them.
    has_gap: bool
    messages: list[bytes]
    cursor: int


@dataclass(frozen=True)
class ChannelInfo:
    """A channel that has messages in the cluster's buffer."""

    name: str
    messages: int
    #: The size of those messages in bytes.
    size: int


@kit_part
class Channels(Replicated):
    """The state machine behind `Channel`."""

    #: The queries for which commands report which results they change.
    _NAMED_CHANGES: ClassVar[frozenset[str]] = frozenset(("messages_after",))
    _UNMEASURED: ClassVar[tuple[str, ...]] = ("buffer", "heads", "older_heads")

    #: By number: the channel, the number of its previous message, and the data, which is None once deleted.
    buffer: dict[int, tuple[str, int, bytes | None]]
    buffer_bytes: int
    #: The number of the newest message.
    newest: int
    #: The newest message of each channel that has had one in this generation, and in the previous generation.
    heads: dict[str, int]
    older_heads: dict[str, int]
    heads_bytes: int
    #: The newest message at the start of this generation, and at the start of the previous one.
    generation: int
    older_generation: int
    #: The channels that have a message in the buffer.
    _channel_names: Annotated[NameIndex, Derived(NameIndex)]
    #: The size of `older_heads`, and the account for the three dicts.
    _older_heads_bytes: Annotated[int, Derived(int)]
    _channel_account: Annotated[Account, Derived(Account)]

    def __init__(self) -> None:
        self.buffer, self.buffer_bytes, self.newest = {}, 0, 0
        self.heads, self.older_heads, self.heads_bytes = {}, {}, 0
        self.generation = self.older_generation = 0

    def _finish_loading(self) -> Iterator[None]:
        yield from super()._finish_loading()
        names = {name for name, _, data in self.buffer.values() if data is not None}
        yield from self._channel_names.include_in_steps(names)
        self._recount_channels()

    def __setstate__(self, state: dict[str, Any]) -> None:
        """The pickles of release 0.3.0 have no account."""
        vars(self).update(state, _channel_account=Account())
        self._recount_channels()

    def _recount_channels(self) -> None:
        self._older_heads_bytes = sum(_size(name, None) for name in self.older_heads)
        self._charge_channels()

    def _charge_channels(self) -> None:
        self._channel_account.resize(self.buffer_bytes + self.heads_bytes + self._older_heads_bytes)

    @costs(growth=lambda messages: min(_BUFFER_BYTES, sum(_size(*one) for one in messages)))
    @command(frees_space=lambda self, messages: not messages)
    def publish_messages(self, messages: list[tuple[str, bytes]]) -> None:
        """Publishes messages, each given by its channel and its MessagePack data."""
        for name, data in messages:
            check_length(self, "channel name", name)
            check_size(name, data, committed=True)
        try:
            for name, data in messages:
                self._append(name, data)
        finally:
            self._charge_channels()

    def _append(self, name: str, data: bytes) -> None:
        self.raft._changes("messages_after", name, self.channel_head(name))
        buffer, name_bytes = self.buffer, _size(name, None)
        self.newest += 1
        previous = self._last(name)
        buffer[self.newest] = name, previous, data
        self.buffer_bytes += name_bytes + len(data)
        while self.buffer_bytes > _BUFFER_BYTES:
            self._drop_oldest_message()
        if (message := buffer.get(previous)) is None or message[2] is None:
            self._channel_names.include(name)
        if name not in self.heads:
            self.heads_bytes += name_bytes
        self.heads[name] = self.newest
        if self.heads_bytes > _BUFFER_BYTES:
            self._begin_generation()

    def _drop_oldest_message(self) -> None:
        channel, _, dropped = self.buffer.pop(number := self.newest - len(self.buffer) + 1)
        self.buffer_bytes -= _size(channel, dropped)
        if self._last(channel) == number:
            self._channel_names.discard(channel)

    def _begin_generation(self) -> None:
        """Forgets the older names. The buffer must have no message from before the current generation."""
        self.older_heads, self._older_heads_bytes = self.heads, self.heads_bytes
        self.heads, self.heads_bytes = {}, 0
        self.older_generation, self.generation = self.generation, self.newest
        self.raft._changes_all()  # waiting subscribers advance their cursors, before their channels are forgotten

    def _evictable_channel_size(self, start: str, quota: int) -> int:
        """Channels keep a part of the quota, so that other data cannot take messages away from prompt subscribers."""
        return 0 if start else max(0, int(self._channel_account.size) - retained_for_quota(quota))

    def __raftify_evictable__(self, start: str, quota: int) -> Iterator[Evictable]:
        if (size := self._evictable_channel_size(start, quota)) and is_evictable(self):
            yield Evictable(size, type(self).evict_channel_messages)

    def __raftify_quota_hints__(self, start: str, quota: int) -> Iterator[str]:
        if self._evictable_channel_size(start, quota) and not is_evictable(self):
            yield "Old messages of channels count too, and are evicted only once every member has been upgraded"

    @internal_in(BOOKKEEPING_EVICTION_FORMAT)
    @costs()
    @command(frees_space=True)
    def evict_channel_messages(self, size: int) -> None:
        """Frees about `size` bytes, as a smaller buffer would have. Only the leader proposes this."""
        stop_at = self.buffer_bytes - size
        for _ in range(_MAX_EVICTED_MESSAGES):
            has_older_messages = self.newest - len(self.buffer) < self.generation
            if not has_older_messages and max(self.heads_bytes, self._older_heads_bytes) > self.buffer_bytes:
                self._begin_generation()
                break
            if not self.buffer or self.buffer_bytes <= stop_at:
                break
            self._drop_oldest_message()
        self._charge_channels()

    @costs()
    @command(frees_space=True)
    def delete_messages(self, name: str) -> int:
        """Deletes a channel's messages from the buffer, and returns their number."""
        count = 0
        for number, previous, data in self._chain(name, 0):
            self.buffer[number] = name, previous, None
            self.buffer_bytes -= len(data)
            count += 1
        self._channel_names.discard(name)
        self._charge_channels()
        return count

    def __raftify_history__(self) -> Iterator[Any]:
        if self.buffer:
            yield type(self).forget_messages

    @added_in(HISTORY_ERASURE_FORMAT)
    @costs()
    @command(frees_space=True)
    def forget_messages(self) -> None:
        """Empties the buffer of all channels. A subscriber that has not received its messages sees a gap."""
        while self.buffer:
            self._drop_oldest_message()
        self._charge_channels()

    def _last(self, name: str) -> int:
        """Returns the number of the channel's newest message, or an upper bound if the channel has been forgotten."""
        return self.heads.get(name) or self.older_heads.get(name, self.older_generation)

    def _chain(self, name: str, after: int) -> Iterator[tuple[int, int, bytes]]:
        """Yields the number, the previous number and the data of the channel's buffered messages, newest first."""
        number, buffer = self._last(name), self.buffer
        while number > after and (message := buffer.get(number)) is not None and message[2] is not None:
            yield number, message[1], message[2]
            number = message[1]

    @query
    def channel_head(self, name: str) -> int:
        """Returns the cursor for a new subscriber."""
        return self.heads.get(name, self.generation)

    @query
    def messages_after(self, name: str, cursor: int) -> Delivery:
        """Returns the channel's next messages."""
        chain = [number for number, _, _ in self._chain(name, cursor)]
        # A cursor is ahead of its channel only if the cluster was restored to an earlier state.
        before, head = self.buffer[chain[-1]][1] if chain else self._last(name), self.channel_head(name)
        has_gap = before > cursor or cursor > head
        messages, size = [], 0
        while chain and size < _MAX_REPLY_BYTES:
            data = self.buffer[cursor := chain.pop()][2] or b""
            messages.append(data)
            size += len(data) + _OVERHEAD_BYTES
        reserve_result("the messages", 0, size)
        return Delivery(has_gap, messages, cursor if chain else head)

    @query
    def channel_page(self, start: str, after: str | None, limit: PageSize) -> list[ChannelInfo]:
        """Returns the channels with buffered messages whose names begin with `start` and follow `after`, sorted."""
        names = names_of_page(self._channel_names.scan(start, after), limit)
        sizes = {name: [len(one[2]) for one in self._chain(name, 0)] for name in names}
        return [ChannelInfo(name, len(each), sum(each)) for name, each in sizes.items()]


def check_size(name: str, data: bytes, *, committed: bool) -> None:
    """Raises `Refused` if a message is too large."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise Refused(
            f"a message for the channel {name[:100]!r} has {len(data):,} bytes, but the limit is "
            f"{MAX_MESSAGE_BYTES:,}; store the data in a dict, and publish its key",
            code="too_long",
            data={"limit": MAX_MESSAGE_BYTES},
            committed=committed,
        )


def _size(name: str, data: bytes | None) -> int:
    return _OVERHEAD_BYTES + len(name.encode()) + len(data or b"")
