"""The workload for counters and sets, with their watches and listings. It also runs `Windows`."""

import asyncio
from collections import Counter

from msgspec import msgpack

from .cluster import Entry, run_now
from .dicts import Awaited
from .quota import needs_no_space
from .threads import in_thread
from .watchers import Watcher
from .windows import Windows
from .world import Client, World

NAMES = ("red", "green")
MEMBERS = range(4)


class CountersAndSets:
    def __init__(self, world: World) -> None:
        self.world, self.random = world, world.random
        self.numbers = dict.fromkeys(NAMES, 0)
        self.members: dict[str, frozenset[int]] = dict.fromkeys(NAMES, frozenset())
        #: Every state of the counters and sets.
        self.states = [(self.numbers, self.members)]
        #: By client, part, command and name: the calls that were made but not applied, and the unclaimed results.
        self.unapplied: Counter[tuple] = Counter()
        self.results: Counter[tuple] = Counter()
        self.users: list[tuple[Client, asyncio.Task]] = []
        self.windows = Windows(world)
        world.cluster.observers.append(self._observe)
        world.cluster.divergences.append(self._diverge)

    def _observe(self, entry: Entry) -> None:
        if entry.part == "dicts":
            return
        name = entry.arguments["name"]
        if entry.part == "counters":
            before = self.numbers[name]
            after = entry.arguments["number"] + (before if entry.name == "add" else 0)
            self.numbers, result = {**self.numbers, name: after}, after if entry.name == "add" else before
        else:
            before, given = self.members[name], frozenset(map(msgpack.decode, entry.arguments["members"]))
            after = before | given if entry.name == "add" else before - given
            self.members, result = {**self.members, name: after}, len(before ^ after)
        assert entry.result == result, f"wrong result: {entry}"
        call = entry.link, entry.part, entry.name, name
        self.unapplied[call] -= 1
        assert self.unapplied[call] >= 0, f"a call was applied twice: {entry}"
        self.results[call, result] += 1
        self.states.append((self.numbers, self.members))

    def _diverge(self, _: bool) -> None:
        name, state = self.random.choice(NAMES), self.world.cluster.state
        state.counters._set(name, 100)
        state.sets.members.groups.update(name, [(msgpack.encode(MEMBERS[0]), b"")])
        self.numbers = {**self.numbers, name: 100}
        self.members = {**self.members, name: self.members[name] | {MEMBERS[0]}}
        self.states.append((self.numbers, self.members))

    def start(self, client: Client) -> None:
        self.users += [(client, client.spawn(self._user(client))) for _ in range(2)]
        name, shared = self.random.choice(NAMES), client.shared
        Watcher(self.world, client, "a counter", shared.counter(name).watch(), lambda: self.numbers[name])
        Watcher(self.world, client, "a set", shared.set(name).watch(), lambda: self.members[name])

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._use(client))
            await self.world.attempt(client, self.windows.use(client))
            await self.world.think(4)

    async def _use(self, client: Client) -> None:
        operation, name = self.random.choice([self._write, self._write, self._read]), self.random.choice(NAMES)
        if self.random.random() < 0.9:
            await operation(client, name, client.shared.counter(name), client.shared.set(name))
            return
        await in_thread(
            client,
            lambda shared, _: run_now(
                operation(client, name, Awaited(shared.counter(name)), Awaited(shared.set(name)))
            ),
        )

    async def _write(self, client: Client, name: str, counter, members) -> None:
        async def call(part: str, command: str, *arguments: int) -> None:
            key = client.link, part, command, name
            self.unapplied[key] += 1
            result = await getattr(counter if part == "counters" else members, command)(*arguments)
            self.results[key, result] -= 1
            assert self.results[key, result] >= 0, "a call has returned a result that it did not have"

        some, choice = self.random.sample(MEMBERS, self.random.choice([1, 2])), self.random.randrange(5)
        if choice < 2:
            await call("counters", self.random.choice(["add", "add", "set"]), self.random.choice([1, -1, 2]))
        elif choice == 2:
            await call("sets", "add", *some)
        else:
            with needs_no_space("a call that frees space"):
                await (call("sets", "discard", *some) if choice == 3 else call("counters", "set", 0))

    async def _read(self, client: Client, name: str, counter, members) -> None:
        read, expected = self.random.choice(
            [
                (counter.value, lambda numbers, _: numbers[name]),
                (members.contents, lambda _, sets: sets[name]),
                (members.size, lambda _, sets: len(sets[name])),
                (lambda: members.has(1), lambda _, sets: 1 in sets[name]),
            ]
        )
        first = len(self.states) - 1
        assert await read() in [expected(*state) for state in self.states[first:]], "stale read"

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        await self.world.eventually(lambda: all(task.done() for task in users), 30, "calls end")
