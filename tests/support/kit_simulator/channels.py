"""The workload for docs/kit/channels.md."""

from __future__ import annotations

import asyncio
import itertools
import time
from contextlib import suppress

from msgspec import msgpack

from raftify_ffi import RaftTimeout, kit

from .cluster import Entry
from .threads import in_thread
from .world import Client, World

#: Room for about ten messages, so that subscribers fall behind and names are forgotten.
BUFFER_BYTES = 2700
NAMES = ("busy", "quiet")


class Channels:
    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        world.cluster.upgrade()
        self.published: dict[str, list[int]] = {}
        self.numbers = itertools.count()
        #: For each subscriber and channel: how many of its messages were received, or reported as missed.
        self.progress: dict[tuple[Client, str], int] = {}
        self.publishers: list[tuple[Client, asyncio.Task]] = []
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.name == "publish_messages":
            for name, data in entry.arguments["messages"]:
                messages, number = self.published.setdefault(name, []), msgpack.decode(data)
                assert number not in messages, "a message was published twice"
                messages.append(number)
        assert len(self.world.cluster.state._channels.buffer) <= 10, "the buffer has outgrown its limit"

    def start(self, client: Client) -> None:
        self.publishers += [(client, client.spawn(self._publisher(client))) for _ in range(2)]
        for name in NAMES:
            client.spawn(self._subscriber(client, name))

    async def _publisher(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._publish(client))
            await self.world.think(2)

    async def _publish(self, client: Client) -> None:
        number = next(self.numbers)
        name = self.random.choice(["busy", "busy", "busy", "quiet", f"once {number}", f"once {number}"])
        if self.random.random() < 0.03:
            await client.shared.channel(name).delete()
            return
        if self.random.random() < 0.1:
            await in_thread(client, lambda shared, _: shared.channel(name).publish(number))
        else:
            await client.shared.channel(name).publish(number)
        assert number in self.published[name], "an acknowledged message was not published"

    async def _subscriber(self, client: Client, name: str) -> None:
        published = self.published.setdefault(name, [])
        subscription, is_blocking = None, self.random.random() < 0.3
        #: The range of positions that the next message may have.
        low = high = 0

        async def subscribe() -> None:
            nonlocal subscription, low, high
            low = len(published)
            if is_blocking:
                made = []
                await in_thread(client, lambda shared, _: made.append(shared.channel(name).subscribe()))
                subscription = made[0]
            else:
                subscription = await client.shared.channel(name).subscribe()
            high = self.progress[client, name] = len(published)

        async def next_message() -> int:
            if not is_blocking:
                return await anext(subscription)
            reader = subscription._reader
            while not reader.answered():  # the event loop's half of `next(timeout)`, whose timeouts must lose nothing
                with suppress(RaftTimeout):
                    await reader.wait(time.monotonic(), self.random.choice([0.05, 3]), client.shared.channel(name))
            return reader.answered().popleft().result()

        async def receive() -> None:
            nonlocal low, high
            try:
                position = published.index(await next_message())
            except kit.MessagesMissed:
                high = self.progress[client, name] = len(published)
                return
            assert position >= low, "a message was repeated, or is older than the subscription"
            assert position <= high, "a message was skipped without notice"
            low = high = self.progress[client, name] = position + 1

        while True:
            await self.world.attempt(client, subscribe() if subscription is None else receive())
            await self.world.think(0.5)

    async def finish(self) -> None:
        def is_delivered() -> bool:
            clients = self.world.live_clients
            return all(task.done() for client, task in self.publishers if client in clients) and all(
                self.progress.get((client, name)) == len(self.published[name]) for client in clients for name in NAMES
            )

        await self.world.eventually(is_delivered, 20, "every subscriber gets the last message")
