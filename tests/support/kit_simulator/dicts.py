"""A workload for docs/kit/dicts.md, and the model that checks its promises.

Every written value is unique, so the log shows when each write took effect. A history is linearizable if each write
took effect during its call, and each read returned a state that existed during its call.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from msgspec import msgpack

from raftify_ffi import RaftError, Refused, kit

from .cluster import Entry
from .world import Client, World

DICT = "config"
KEYS = ("a", "b", "c", "d")
RATE, BURST = 0.5, 2
#: The number of changes that the simulated cluster keeps.
KEPT_CHANGES = 16


@dataclass(eq=False)
class Write:
    """One call that sets keys."""

    client: Client
    #: Positions in the sequence of all starts and ends. Times would not order those of one turn of the event loop.
    begun_at: int
    ended_at: float = math.inf
    is_rejected: bool = False
    version: int = 0
    #: What a transaction has read, as pairs of key and value.
    reads: list[tuple[str, object]] = field(default_factory=list)


class DictModel:
    def __init__(self, world: World) -> None:
        self.world = world
        self.values: dict[str, object] = {}
        self.versions: dict[str, int] = {}
        self.expires_at: dict[str, float] = {}
        #: Every state of the dict with the time at which it began, and every change as (key, value).
        self.times, self.states = [0.0], [{}]
        self.changes: list[tuple[str, object]] = []
        #: The number of changes up to each version of the whole dict.
        self.positions = {0: 0}
        self.writes: dict[int, Write] = {}
        self._newest_begun_at: dict[Client, float] = {}
        self._last_version = 0
        world.cluster.observers.append(self._observe)

    def _observe(self, entry: Entry) -> None:
        if entry.part != "dicts":
            return
        arguments, items = entry.arguments, self.world.cluster.state.dicts.items
        if entry.name == "write":
            is_current = all(version == self.versions.get(key, 0) for key, version in arguments["versions"].items())
            assert is_current == (entry.refusal is None), f"wrong outcome of a compare-and-set: {entry}"
            if is_current:
                self._write(arguments["values"], arguments["ttls"], entry.result)
        elif entry.name == "write_each" and not entry.refusal:
            values = iter(arguments["values"].items())
            for size, version in zip(arguments["sizes"], entry.result):
                self._write(dict(itertools.islice(values, size)), arguments["ttls"], version)
        elif entry.name == "pass_time":
            expired = [key for key in self.values if not items.has(DICT, key)]
            order = [change.key for change in self.world.cluster.state.dicts.changes.values()][::-1]
            for key in sorted(expired, key=order.index, reverse=True):
                assert self.world.now >= self.expires_at.get(key, math.inf), f"the key {key} has expired early"
                self._change(key, None, 0)
            self._record()
        assert self.values == {key: msgpack.decode(items.get(DICT, key).data) for key in items.keys(DICT)}

    def _write(self, values: dict[str, bytes | None], ttls: dict[str, float], version: int) -> None:
        assert version >= self._last_version + any(values.values()), f"the version {version} has not risen"
        self._last_version = version
        if (data := next(filter(None, values.values()), None)) is not None:
            self._take_effect(self.writes[msgpack.decode(data)], version)
        for key, data in values.items():
            if data is not None or key in self.values:
                self._change(key, data and msgpack.decode(data), version)
            if key in ttls:
                self.expires_at[key] = self.world.now + ttls[key]
        self._record()

    def _take_effect(self, write: Write, version: int) -> None:
        assert not write.version, f"{write} was applied twice"
        assert not write.is_rejected, f"{write} was reported as not committed"
        newest = self._newest_begun_at.get(write.client, 0.0)
        assert write.ended_at > newest, f"{write} was given up, and is applied after a later write of its client"
        assert all(self.values.get(key) == value for key, value in write.reads), f"{write} is not serializable"
        self._newest_begun_at[write.client], write.version = max(newest, write.begun_at), version

    def _change(self, key: str, value: object, version: int) -> None:
        self.changes.append((key, value))
        self.expires_at.pop(key, None)
        if value is None:
            del self.values[key], self.versions[key]
        else:
            self.values[key], self.versions[key] = value, version

    def _record(self) -> None:
        self.times.append(self.world.now)
        self.states.append(dict(self.values))
        self.positions[self.world.cluster.state.dicts.newest(DICT)] = len(self.changes)

    def states_since(self, time: float) -> list[dict[str, object]]:
        return self.states[bisect_right(self.times, time - 1e-9) - 1 :]


class Dicts:
    """Readers, writers, transactions, watchers and change feeds on a few keys, and the small parts."""

    def __init__(self, world: World) -> None:
        self.world, self.random, self.model = world, world.random, DictModel(world)
        self.numbers, self.events = itertools.count(1), itertools.count(1)
        self.operations = self.random.sample(
            [self._set_impatiently, self._update, self._delete, self._get, self._swap, self._transact, self._small], 4
        )
        self.operations.append(self._set)
        self.users: list[tuple[Client, asyncio.Task]] = []
        #: The last value that each watcher has seen, and the number of changes that each feed has passed.
        self.watched: dict[Client, object] = {}
        self.followed: dict[Client, int] = {}
        self.sums: set[int] = set()
        self.adds = 0
        self.new_members: set[int] = set()
        #: When each call that the rate limit has admitted began and ended.
        self.admitted: list[tuple[float, float]] = []

    def start(self, client: Client) -> None:
        self.users.append((client, client.spawn(self._user(client))))
        if self.random.random() < 0.5:
            client.spawn(self.random.choice([self._watch, self._follow, self._follow])(client))

    async def _user(self, client: Client) -> None:
        async def in_sequence() -> None:
            for _ in range(self.random.choice([1, 2])):
                await self.world.attempt(client, self.random.choice(self.operations)(client, shared.dict(DICT)))

        while not self.world.is_healed:
            shared = (
                client.shared.within(self.random.choice([0.3, 20])) if self.random.random() < 0.2 else client.shared
            )
            await asyncio.gather(*(in_sequence() for _ in range(self.random.choice([1, 4]))))
            await asyncio.sleep(self.random.uniform(0, 4))

    @contextmanager
    def _writing(self, client: Client) -> Iterator[tuple[int, Write]]:
        value = next(self.numbers)
        write = self.model.writes[value] = Write(client, next(self.events))
        try:
            yield value, write
        except RaftError as error:
            write.is_rejected = error.committed is False or isinstance(error, Refused)
            assert not (write.is_rejected and write.version), f"{write} was applied, and is reported as rejected"
            if not isinstance(error, Refused) or error.code != "changed":
                raise
        finally:
            write.ended_at = next(self.events)

    def _ttl(self) -> float | None:
        return self.random.choice([None, None, 0.5, 3])

    async def _set(self, client: Client, config: kit.Dict) -> None:
        with self._writing(client) as (value, write):
            assert await config.set(self.random.choice(KEYS), value, ttl=self._ttl()) == write.version

    async def _set_impatiently(self, client: Client, config: kit.Dict) -> None:
        """Gives up on a write that may share a batch with others, and writes again."""
        others = [asyncio.ensure_future(self.world.attempt(client, self._set(client, config))) for _ in range(2)]
        first = asyncio.ensure_future(self.world.attempt(client, self._set(client, config)))
        await asyncio.sleep(self.random.uniform(0, self.world.profile.max_latency))
        self.world.cancel(client, client.calls[-1])
        await asyncio.wait([first])
        await self._set(client, config)
        await asyncio.wait(others)

    async def _update(self, client: Client, config: kit.Dict) -> None:
        with self._writing(client) as (value, write):
            keys = self.random.sample(KEYS, self.random.choice([2, 3]))
            assert await config.update(dict.fromkeys(keys, value), ttl=self._ttl()) == write.version

    async def _delete(self, client: Client, config: kit.Dict) -> None:
        key, begun_at = self.random.choice(KEYS), self.world.now
        await config.delete(key)
        assert any(key not in state for state in self.model.states_since(begun_at)), "a delete had no effect"

    async def _get(self, client: Client, config: kit.Dict) -> None:
        key, begun_at = self.random.choice(KEYS), self.world.now
        if self.random.random() < 0.3:
            assert await config.contents() in self.model.states_since(begun_at), "stale contents"
        else:
            assert await config.get(key) in [state.get(key) for state in self.model.states_since(begun_at)], (
                "stale read"
            )

    async def _swap(self, client: Client, config: kit.Dict) -> None:
        key = self.random.choice(KEYS)
        entry = await config.entry(key)
        with self._writing(client) as (value, write):
            write.reads.append((key, entry and entry.value))
            await config.set(key, value, if_version=entry.version if entry else 0)

    async def _transact(self, client: Client, config: kit.Dict) -> None:
        first, second, third = self.random.sample(KEYS, 3)

        async def work(transaction: kit.Transaction) -> None:
            write.reads = []
            for key in self.random.choice([(first, second), (first, first)]):
                write.reads.append((key, await transaction.get(key)))
                await self.world.think(1.5)
            transaction.set(second, value, ttl=self._ttl())
            transaction.delete(third)

        with self._writing(client) as (value, write):
            await config.transaction(work)
            assert write.version, "a transaction has returned without being applied"

    async def _small(self, client: Client, _: kit.Dict) -> None:
        self.adds += 1
        total = await client.shared.counter("visits").add(1)
        assert total not in self.sums and total <= self.adds, "an add was lost or applied twice"
        self.sums.add(total)
        if await client.shared.set("seen").add(member := total // 3):
            assert member not in self.new_members, "a member was new twice"
            self.new_members.add(member)
        begun_at = self.world.now
        if await client.shared.limiter("mail", RATE, BURST).allows() and "clock" not in self.world.profile.faults:
            self.admitted.append((begun_at, self.world.now))
            for start, _ in self.admitted:
                count = sum(other >= start for other, _ in self.admitted)
                assert count <= BURST + RATE * (self.world.now - start) + 1e-3, "the rate limit was exceeded"

    async def _watch(self, client: Client) -> None:
        position = len(self.model.states) - 1
        self.watched[client] = NotImplemented
        async for contents in client.shared.dict(DICT).watch():
            assert contents in self.model.states[position:], "a watch has gone back in time"
            position, self.watched[client] = self.model.states.index(contents, position), contents

    async def _follow(self, client: Client) -> None:
        """Reads the whole change feed, and often resumes it as a restarted application would."""
        config, since, self.followed[client] = client.shared.within(None).dict(DICT), 0, 0
        while True:
            try:
                async for change in config.changes(since=since):
                    expected = self.model.changes[self.followed[client]]
                    assert (change.key, change.value) == expected, "a change was skipped"
                    self.followed[client] += 1
                    since = change.version
                    # Library format 1 cannot resume in the middle of a write with several keys.
                    if self.world.profile.first_format > 1 and self.random.random() < 0.3:
                        break
            except kit.BeginAgain:
                assert len(self.model.changes) - self.followed[client] > KEPT_CHANGES, "no change was dropped"
                since = (await config.contents()).version
                self.followed[client] = self.model.positions[since]

    async def finish(self) -> None:
        model, world = self.model, self.world

        def is_settled() -> bool:
            return (
                all(task.done() for client, task in self.users if not client.is_killed)
                and not model.expires_at
                and all(seen == model.values for client, seen in self.watched.items() if not client.is_killed)
                and all(seen == len(model.changes) for client, seen in self.followed.items() if not client.is_killed)
            )

        await world.eventually(is_settled, 120, "calls end, keys expire, and watchers see the last change")
