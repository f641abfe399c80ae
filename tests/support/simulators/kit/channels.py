"""The workload for docs/kit/channels.md."""

import asyncio
import itertools
import time
from contextlib import suppress

from msgspec import msgpack

from raftify_ffi import RaftTimeout, kit

from .cluster import Entry
from .limits import limit
from .quota import needs_no_space
from .threads import in_thread
from .world import Client, World

NAMES = ("busy", "quiet")
#: The most that one message counts for in the buffer, and the least.
MAX_MESSAGE_BYTES, MIN_MESSAGE_BYTES = 275, 260


class Channels:
    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        world.cluster.upgrade()
        self.buffer_bytes = limit("kit._channels.state._BUFFER_BYTES")
        self.published: dict[str, list[int]] = {}
        self.numbers = itertools.count()
        #: The messages of all channels in order, and how many there were at each repair and at each channel's deletion.
        self.log: list[int] = []
        self.repairs: list[int] = []
        self.deleted_at: dict[str, int] = {}
        #: For each subscriber and channel: how many of its messages were received, or reported as missed, and how many
        #: repairs it has been told of.
        self.progress: dict[tuple[Client, str], int] = {}
        self.known_repairs: dict[tuple[Client, str], int] = {}
        self.publishers: list[tuple[Client, asyncio.Task]] = []
        world.cluster.observers.append(self._observe)
        world.cluster.divergences.append(lambda is_repair: is_repair and self.repairs.append(len(self.log)))

    def _observe(self, entry: Entry) -> None:
        if entry.name == "publish_messages":
            for name, data in entry.arguments["messages"]:
                number = msgpack.decode(data)
                assert number not in self.log, "a message was published twice"
                self.published.setdefault(name, []).append(number)
                self.log.append(number)
        elif entry.name == "delete_messages":
            self.deleted_at[entry.arguments["name"]] = len(self.log)
        size = len(self.world.cluster.state._channels.buffer) * MIN_MESSAGE_BYTES
        assert size <= self.buffer_bytes, "the buffer has outgrown its limit"

    def start(self, client: Client) -> None:
        self.publishers.append((client, client.spawn(self._publisher(client))))
        for name in NAMES:
            client.spawn(self._subscriber(client, name))

    async def _publisher(self, client: Client) -> None:
        while not self.world.is_healed:
            burst = range(self.random.choice([1, 1, 4]))
            await asyncio.gather(*(self.world.attempt(client, self._publish(client)) for _ in burst))
            await self.world.think(3)

    async def _publish(self, client: Client) -> None:
        number = next(self.numbers)
        name = self.random.choice(["busy", "busy", "busy", "quiet", f"once {number}", f"once {number}"])
        if self.random.random() < 0.03:
            with needs_no_space("deleting messages"):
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
        #: How many messages of all channels the subscriber has passed, and the first repair that it may still report.
        passed = unreported = 0

        async def subscribe() -> None:
            nonlocal subscription, low, high, passed, unreported
            low, passed, unreported = len(published), len(self.log), len(self.repairs)
            if is_blocking:
                made = []
                await in_thread(client, lambda shared, _: made.append(shared.channel(name).subscribe()))
                subscription = made[0]
            else:
                subscription = await client.shared.channel(name).subscribe()
            high = self.progress[client, name] = len(published)
            self.known_repairs[client, name] = len(self.repairs)

        async def next_message() -> int:
            if not is_blocking:
                return await anext(subscription)
            reader = subscription._reader
            while not reader.answered():  # the event loop's half of `next(timeout)`, whose timeouts must lose nothing
                with suppress(RaftTimeout):
                    await reader.wait(time.monotonic(), self.random.choice([0.05, 3]), client.shared.channel(name))
            return reader.answered().popleft().result()

        async def receive() -> None:
            nonlocal low, high, passed, unreported
            try:
                number = await next_message()
            except kit.MessagesMissed as error:
                has_overflowed = (len(self.log) - passed) * MAX_MESSAGE_BYTES > self.buffer_bytes
                is_repair = len(self.repairs) > unreported
                assert has_overflowed or is_repair or self.deleted_at.get(name, 0) > passed, "no message was dropped"
                unreported += is_repair and "repair" in str(error)
                high = self.progress[client, name] = len(published)
                self.known_repairs[client, name] = len(self.repairs)
                return
            position, passed = published.index(number), self.log.index(number)
            assert position >= low, "a message was repeated, or is older than the subscription"
            assert position <= high, "a message was skipped without notice"
            unknown = self.repairs[self.known_repairs[client, name] :]
            assert not unknown or passed < unknown[0], "a subscriber was not told of a repair"
            low = high = self.progress[client, name] = position + 1

        while True:
            await self.world.attempt(client, subscribe() if subscription is None else receive())
            await self.world.think(0.5)

    async def finish(self) -> None:
        def is_delivered() -> bool:
            clients = self.world.live_clients
            return all(task.done() for client, task in self.publishers if client in clients) and all(
                self.progress.get((client, name)) == len(self.published[name])
                and self.known_repairs[client, name] == len(self.repairs)
                for client in clients
                for name in NAMES
            )

        await self.world.eventually(
            is_delivered, 40, "every subscriber gets the last message, and hears of each repair"
        )
