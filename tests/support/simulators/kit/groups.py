"""The workload for groups, and for the watches of groups and elections."""

import asyncio
import itertools

from raftify_ffi._util.cancel_scope import finishes

from .locks import LockModel
from .watchers import Watcher
from .world import Client, World

GROUP, ELECTION = "group/web", "election/mailer"


class Groups:
    """Members that come and go, or that stay for the whole run, whatever happens to their leases."""

    def __init__(self, world: World) -> None:
        self.world, self.random, self.model = world, world.random, LockModel(world)
        self.ttl = self.random.choice([1, 1, 3])
        self.numbers = itertools.count()
        #: The members whose blocks are running, by value.
        self.inside: dict[str, Client] = {}
        self.is_over = asyncio.Event()

    def start(self, client: Client) -> None:
        client.spawn(self._repeat(client, self._join, None))
        client.spawn(self._repeat(client, self.random.choice([self._join, self._lead]), 3))
        if self.random.random() < 0.5:
            members = client.shared.group("web").watch()
            Watcher(self.world, client, "a group", members, lambda: self.model.values(GROUP))
        else:
            leaders = client.shared.election("mailer").watch()
            Watcher(self.world, client, "an election", leaders, lambda: next(iter(self.model.values(ELECTION)), None))

    async def _repeat(self, client: Client, step, longest: float | None) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, step(client, longest and self.random.uniform(0, longest)))
            await self.world.think(3)

    async def _join(self, client: Client, seconds: float | None) -> None:
        value = f"member {next(self.numbers)}"
        async with client.shared.group("web", value, ttl=self.ttl):
            self.inside[value] = client
            try:
                await finishes(asyncio.ensure_future(self.is_over.wait()), seconds)
            finally:
                del self.inside[value]

    async def _lead(self, client: Client, seconds: float) -> None:
        await client.shared.election("mailer", client.name, ttl=self.ttl).run(lambda _: asyncio.sleep(seconds))

    async def finish(self) -> None:
        def is_listed() -> bool:
            members = [value for value, client in self.inside.items() if not client.is_killed]
            return sorted(self.model.values(GROUP)) == sorted(members)

        await asyncio.sleep(self.ttl + 1)  # the leases that were not renewed expire
        await self.world.eventually(is_listed, 20, "a group lists each member whose block runs, once, and no other")
        self.is_over.set()
