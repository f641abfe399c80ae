"""A workload for docs/kit/dicts.md, and the model that checks its promises.

Every written value is unique, so the log shows when each write took effect. A history is linearizable if each write
took effect during its call, and each read returned a state that existed during its call.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from msgspec import msgpack

from raftify_ffi import RaftError, Refused, kit
from raftify_ffi.kit._common.upgrade import OLDER_RELEASE

from .cluster import Entry, run_now
from .threads import in_thread
from .world import Client, World

DICT = "config"
KEYS = ("a", "ab", "c", "d")
#: The key that is incremented, and the prefixes for scans and watches.
COUNT, PREFIXES = "ac", ("", "a")
#: How late a key may expire under a stable leader, and the latency up to which that holds.
MAX_LATE_S, LOW_LATENCY_S = 0.1, 0.02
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


def within(prefix: str, values: dict[str, object]) -> dict[str, object]:
    return {key: value for key, value in values.items() if key.startswith(prefix)}


class Awaited:
    """Lets an async operation use a blocking handle. Its calls block the thread, and never suspend."""

    def __init__(self, handle: kit.BlockingDict) -> None:
        self._handle = handle

    def __getattr__(self, name: str):
        async def call(*arguments, **options):
            return getattr(self._handle, name)(*arguments, **options)

        return call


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
        #: The value and version of each key, for each state.
        self.entries: list[list[tuple[str, object, int]]] = [[]]
        #: How often each key was deleted, and every sum that an increment has stored.
        self.deletions: Counter[str] = Counter()
        self.sums: Counter[int] = Counter()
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
                write = dict(itertools.islice(values, size))
                if [*write.values()] == [None]:
                    assert bool(version) == (write.keys() <= self.values.keys()), f"wrong result of a delete: {entry}"
                if version:
                    self._write(write, arguments["ttls"], version)
        elif entry.name == "increment_key" and not entry.refusal:
            self._increment(arguments["key"], arguments["ttl"], entry.result)
        elif entry.name == "touch_key" and not entry.refusal:
            key, ttl = arguments["key"], arguments["ttl"]
            assert entry.result == (key in self.values)
            self.expires_at.pop(key, None)
            if entry.result and ttl is not None:
                self.expires_at[key] = self.world.now + ttl
        elif entry.name == "clear_keys" and not entry.refusal:
            keys = sorted(key for key in self.values if key.startswith(arguments["prefix"]))
            assert entry.result == [len(keys), None]
            for key in keys:
                self._change(key, None, 0)
            self._record()
        elif entry.name == "pass_time":
            expired = [key for key in self.values if not items.has(DICT, key)]
            order = [change.key for change in self.world.cluster.state.dicts.changes.values()][::-1]
            for key in sorted(expired, key=order.index, reverse=True):
                assert self.world.now >= self.expires_at.get(key, math.inf), f"the key {key} has expired early"
                profile = self.world.profile
                if not profile.error_chance and profile.max_latency <= LOW_LATENCY_S and self.is_leader_stable():
                    assert self.world.now <= self.expires_at[key] + MAX_LATE_S, f"the key {key} has expired late"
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

    def is_leader_stable(self) -> bool:
        return not {"election", "outage", "pause_node"}.intersection(self.world.profile.faults)

    def _increment(self, key: str, ttl: float | None, total: int) -> None:
        assert total == self.values.get(key, 0) + 1, "an increment was lost"
        expires_at = self.expires_at.get(key) if key in self.values else ttl and self.world.now + ttl
        self._change(key, total, self.world.cluster.state.dicts.get(DICT, key).version)
        if expires_at:
            self.expires_at[key] = expires_at
        self.sums[total] += 1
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
            self.deletions[key] += 1
        else:
            self.values[key], self.versions[key] = value, version

    def _record(self) -> None:
        self.times.append(self.world.now)
        self.states.append(dict(self.values))
        self.entries.append([(key, value, self.versions[key]) for key, value in sorted(self.values.items())])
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
        self.operations += self.random.sample([self._increment, self._touch, self._clear, self._scan, self._block], 2)
        self.operations.append(self._set)
        self.users: list[tuple[Client, asyncio.Task]] = []
        #: The last value that each watcher has seen, the number of changes that each feed has passed, and their prefixes.
        self.watched: dict[Client, object] = {}
        self.followed: dict[Client, int] = {}
        self.prefixes: dict[Client, str] = {}
        self.sums: set[int] = set()
        self.adds = 0
        self.new_members: set[int] = set()
        #: When each call that the rate limit has admitted began and ended.
        self.admitted: list[tuple[float, float]] = []

    def start(self, client: Client) -> None:
        self.users.append((client, client.spawn(self._user(client))))
        self.prefixes[client] = self.random.choice(PREFIXES)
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
        deletions = self.model.deletions[key]
        if await config.delete(key):
            assert self.model.deletions[key] > deletions, "a delete has reported a key that did not exist"
        assert any(key not in state for state in self.model.states_since(begun_at)), "a delete had no effect"

    @contextmanager
    def _in_format_2(self) -> Iterator[None]:
        format = self.world.cluster.format
        try:
            yield
        except Refused as error:
            if error.code != OLDER_RELEASE or format > 1:
                raise

    async def _increment(self, client: Client, config: kit.Dict) -> None:
        with self._in_format_2():
            total = await config.increment(COUNT, ttl=self._ttl())
            self.model.sums[total] -= 1
            assert self.model.sums[total] >= 0, "two increments have returned the same sum"

    async def _touch(self, client: Client, config: kit.Dict) -> None:
        key, begun_at = self.random.choice(KEYS), self.world.now
        with self._in_format_2():
            await config.touch(key, self._ttl())
        left = await config.ttl(key)
        assert any((key in state) == (left is not None) for state in self.model.states_since(begun_at)), "stale TTL"
        assert left is None or left == math.inf or 0 <= left <= 3 + 1e-6

    async def _clear(self, client: Client, config: kit.Dict) -> None:
        prefix, begun_at = self.random.choice(PREFIXES), self.world.now
        with self._in_format_2():
            await config.clear(prefix)
            assert any(not within(prefix, state) for state in self.model.states_since(begun_at)), "keys have remained"

    async def _scan(self, client: Client, config: kit.Dict) -> None:
        prefix, after, begun_at = self.random.choice(PREFIXES), self.random.choice([None, *KEYS]), self.world.now
        page = await config.scan(prefix, after=after, limit=2)
        recent = self.model.entries[-len(self.model.states_since(begun_at)) :]
        assert page in [
            [entry for entry in entries if entry[0].startswith(prefix) and entry[0] > (after or "")][:2]
            for entries in recent
        ], "stale page"
        found = await config.get_many(KEYS[:2]) if self.random.random() < 0.5 else await config.contents("a")
        found.pop(COUNT, None)
        states = self.model.states_since(begun_at)
        assert found in [{key: state[key] for key in KEYS[:2] if key in state} for state in states], "stale keys"

    async def _block(self, client: Client, config: kit.Dict) -> None:
        """Runs one of the operations above on the blocking handle."""
        operation = self.random.choice([self._increment, self._touch, self._clear, self._scan, self._delete])

        def program(shared: kit.BlockingShared, _: object) -> None:
            run_now(operation(client, Awaited(shared.dict(DICT))))

        await in_thread(client, program)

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
        position, prefix = len(self.model.states) - 1, self.prefixes[client]
        self.watched[client] = NotImplemented
        async for contents in client.shared.dict(DICT).watch(prefix=prefix):
            states = [within(prefix, state) for state in self.model.states[position:]]
            assert contents in states, "a watch has gone back in time, or has seen a part of a write"
            assert contents != self.watched[client], "a watch has repeated a value"
            position, self.watched[client] = position + states.index(contents), contents

    async def _follow(self, client: Client) -> None:
        """Reads the whole change feed, and often resumes it as a restarted application would."""
        config, since, self.followed[client] = client.shared.within(None).dict(DICT), 0, 0
        resumed_at = 0
        while True:
            try:
                async for change in config.changes(since=since, prefix=self.prefixes[client]):
                    self._skip_other_keys(client)
                    expected = self.model.changes[self.followed[client]]
                    assert (change.key, change.value) == expected, "a change was skipped"
                    self.followed[client] += 1
                    since, resumed_at = change.version, self.followed[client]
                    # Library format 1 cannot resume in the middle of a write with several keys.
                    if self.world.profile.first_format > 1 and self.random.random() < 0.3:
                        break
            except kit.BeginAgain:
                assert len(self.model.changes) - resumed_at > KEPT_CHANGES, "no change was dropped"
                since = (await config.contents()).version
                resumed_at = self.followed[client] = self.model.positions[since]

    def _skip_other_keys(self, client: Client) -> int:
        for key, _ in self.model.changes[self.followed[client] :]:
            if key.startswith(self.prefixes[client]):
                break
            self.followed[client] += 1
        return self.followed[client]

    async def finish(self) -> None:
        model, world = self.model, self.world

        def is_settled() -> bool:
            return (
                all(task.done() for client, task in self.users if not client.is_killed)
                and not model.expires_at
                and all(
                    seen == within(self.prefixes[client], model.values)
                    for client, seen in self.watched.items()
                    if not client.is_killed
                )
                and all(self._skip_other_keys(one) == len(model.changes) for one in self.followed if not one.is_killed)
            )

        await world.eventually(is_settled, 120, "calls end, keys expire, and watchers see the last change")
