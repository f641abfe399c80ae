"""The async and blocking handles for publish and subscribe."""

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from ..._calls.batcher import ByName
from ..._client.blocking_watch import BlockingWatch
from ..._errors import Refused
from ..._ffi.timeouts import Timeout
from ..._model.watch import Watch
from .._common.errors import MessagesMissed
from .._common.library_format import lacks_channels
from .._common.part import PartProxy
from .._common.runner import BlockingHandle
from .._common.tracker import StateTracker
from .._common.typed import ValueCodec
from .._common.values import text_of
from .state import Channels, Delivery, check_size


class Publisher:
    """Sends a client's messages. Concurrent ones share one command, whatever their channels."""

    def __init__(self, part: PartProxy) -> None:
        self.part = part
        self._batches = ByName(self._send, part.caller.abandoned)

    async def publish(self, name: str, data: bytes, limit: Timeout) -> None:
        check_size(name, data, committed=False)
        await self._batches.of(limit).ask((name, data), len(name) + len(data))

    async def query[T](self, limit: Timeout, query: Callable[[], Awaitable[T]]) -> T:
        """Runs a query of the part. After an upgrade, the state has the part only from the next command on."""
        try:
            return await query()
        except Refused as refusal:
            if not lacks_channels(refusal):
                raise
        await self._send(limit, [])
        return await query()

    async def _send(self, limit: Timeout, messages: list[tuple[str, bytes]]) -> list[None]:
        try:
            await self.part.within(limit).call(Channels.publish_messages, messages)
        except Refused as refusal:
            if not lacks_channels(refusal):
                raise
            raise Refused(
                'the cluster\'s class has no channels; add a field of type kit.Channels, and pass channels="…" to kit.on',
                code=refusal.code,
                committed=False,
            ).of_the_library() from None
        return [None] * len(messages)


class Channel[V = Any]:
    """A channel for publish and subscribe. Every subscriber receives every later message once, in the same order, or
    is told that it has missed some.

    Example:
        ```python
        news = await shared.channel("news").subscribe()
        await shared.channel("news").publish("hello")
        async for message in news:
            print(message)
        ```
    """

    def __init__(self, publisher: Publisher, name: str, codec: ValueCodec[V], limit: Timeout) -> None:
        self.name = text_of("channel()", name)
        self._publisher = publisher
        self._codec = codec
        self._limit = limit
        self._part = publisher.part.within(limit)

    async def publish(self, value: V) -> None:
        """Sends a message of up to 1 MiB to the current subscribers. Returns once it is committed."""
        await self._publisher.publish(self.name, self._codec.encode("publish()", value), self._limit)

    async def subscribe(self) -> Subscription[V]:
        """Returns an async iterator over the messages that are published after this call has returned."""
        tracker = StateTracker(self._part, self._limit)
        cursor = await self._publisher.query(self._limit, lambda: tracker.query(Channels.channel_head, self.name))
        return Subscription(self, cursor, tracker)

    async def delete(self) -> int:
        """Deletes the channel's messages from the cluster's buffer, and returns their number. Subscribers stay
        subscribed, and get `MessagesMissed` if they had not received them all."""
        return await self._part.call(Channels.delete_messages, self.name)


class Subscription[V = Any](AsyncIterator[V]):
    """Yields the messages of a channel. It waits while there is no leader, and needs no closing.

    You can keep using it after a cancellation or an exception. After `MessagesMissed`, it continues with the oldest
    message that the cluster still has. After `WrongType`, it continues with the next message.
    """

    def __init__(self, channel: Channel[V], cursor: int, tracker: StateTracker) -> None:
        self._channel = channel
        self._tracker = tracker
        self._cursor = cursor
        self._received: deque[bytes] = deque()
        #: Watches the messages after the cursor.
        self._watch: Watch[Delivery] | None = None

    async def __anext__(self) -> V:
        channel = self._channel
        while not self._received:
            cursor = self._cursor
            self._watch = self._watch or self._tracker.watch(Channels.messages_after, channel.name, cursor)
            delivery = await anext(self._watch)
            # Otherwise another task has taken this delivery, or it is empty.
            if is_new := self._cursor == cursor != delivery.cursor:
                self._cursor, self._watch = delivery.cursor, None
                self._received.extend(delivery.messages)
            if self._tracker.was_repaired:
                self._tracker.reset()
                raise MessagesMissed(
                    f"a repair has replaced the cluster's state, so a subscriber of the channel {channel.name!r} may "
                    "have missed messages; reload what they describe, then keep iterating"
                )
            if is_new and delivery.has_gap:
                raise MessagesMissed(
                    f"a subscriber of the channel {channel.name!r} fell behind, and the cluster has dropped messages "
                    "that it may not have received; reload what they describe, then keep iterating"
                )
        return channel._codec.decode(f"a message of the channel {channel.name!r}", self._received.popleft())


class BlockingChannel[V = Any](BlockingHandle[Channel[V]]):
    """A channel for publish and subscribe, like `Channel`."""

    def subscribe(self) -> BlockingWatch[V]:
        """Returns an iterator over the messages that are published after this call has returned. Use its
        `next(timeout)` to wait for a limited time."""
        start = self._run("subscribe()", lambda channel: channel.subscribe())
        return BlockingWatch(  # a forked child starts again, with its own client
            self._run, lambda channel: Subscription(channel, start._cursor, start._tracker.copy_for(channel._part))
        )

    # ---- generated from `Channel` by tools/generate_blocking.py; do not edit -----------------------------------------

    def publish(self, value: V) -> None:
        """Sends a message of up to 1 MiB to the current subscribers. Returns once it is committed."""
        self._run("publish()", lambda channel: channel.publish(value))

    def delete(self) -> int:
        """Deletes the channel's messages from the cluster's buffer, and returns their number. Subscribers stay
        subscribed, and get `MessagesMissed` if they had not received them all."""
        return self._run("delete()", lambda channel: channel.delete())
