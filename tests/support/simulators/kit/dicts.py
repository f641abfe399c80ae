"""A workload for docs/kit/dicts.md, and the model that checks its promises.

Every written value is unique, so the log shows when each write took effect. A history is linearizable if each write
took effect during its call, and each read returned a state that existed during its call.
"""

import asyncio
import itertools
import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from msgspec import msgpack

from raftify_ffi import PermissionDenied, RaftError, Refused, kit

from .cluster import Entry, run_now
from .limits import limit
from .network import RETRY_S
from .quota import needs_no_space
from .threads import in_thread
from .watchers import Watcher
from .world import Client, World

DICT = "config"
KEYS = ("a", "ab", "c", "d")
#: The key that is incremented, and the prefixes for scans and watches.
COUNT, PREFIXES = "ac", ("", "a", "a", "ab")
#: How late a key may expire under a stable leader, and the latency up to which that holds.
MAX_LATE_S, LOW_LATENCY_S = 0.1, 0.02
RATE, BURST = 0.5, 2
#: The most bytes in the key and value of a change.
MAX_CHANGE_BYTES = 5
#: The limits that make a read of several keys take several queries.
READ_LIMITS = {
    "kit._dicts.history.MAX_REPLY_BYTES",
    "kit._dicts.feed.PAGE_KEYS",
    "kit._dicts.calls._MAX_KEYS_PER_QUERY",
}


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

    def __init__(self, handle: object) -> None:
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
        #: The number of changes before each repair, and the values that were replaced without a change.
        self.repairs: list[int] = []
        self.replaced: set[tuple[str, object]] = set()
        #: The most changes that other dicts have made, and the fewest that the history keeps.
        self.other_changes = 0
        self.kept_changes = min(
            limit("kit._dicts.history._MAX_KEPT_CHANGES"),
            limit("kit._dicts.history._MAX_KEPT_BYTES") // MAX_CHANGE_BYTES,
        )
        world.cluster.observers.append(self._observe)
        world.cluster.divergences.append(self._diverge)

    def _diverge(self, is_repair: bool) -> None:
        """Gives each key another value with the same version, or removes it."""
        if is_repair:
            self.repairs.append(len(self.changes))
        items = self.world.cluster.state.dicts.items
        for key in [key for key in KEYS if key in self.values]:
            self.replaced.add((key, self.values[key]))
            if key in self.expires_at or len(self.values) == 1 or self.world.random.random() < 0.7:
                self.values[key] = -len(self.replaced)
                items.put(DICT, key, msgpack.encode(self.values[key]), self.versions[key], keeps_ttl=True)
            else:
                items.delete(DICT, key)
                del self.values[key], self.versions[key]
        self._record()

    def _observe(self, entry: Entry) -> None:
        if entry.part != "dicts":
            return
        arguments, items = entry.arguments, self.world.cluster.state.dicts.items
        if arguments.get("name", DICT) != DICT:
            self.other_changes += len(arguments["values"])
            self._record()
        elif entry.name == "write":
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
            left = sorted(key for key in within(arguments["prefix"], self.values) if key > (arguments["after"] or ""))
            keys = left[: limit("kit._dicts.state._MAX_CLEARED_KEYS")]
            assert entry.result == [len(keys), None if keys == left else keys[-1]]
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
        assert self.values == {key: msgpack.decode(item.data) for key, item in items.scan(DICT, "", None)}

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
        return not self.world.profile.has("election", "outage", "pause_node")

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
        reads = [read for read in write.reads if read not in self.replaced]
        assert all(self.values.get(key) == value for key, value in reads), f"{write} is not serializable"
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
        self.operations += self.random.sample(
            [self._increment, self._touch, self._clear, self._scan, self._get_many, self._block, self._write_elsewhere],
            3,
        )
        self.are_reads_atomic = READ_LIMITS.isdisjoint(world.profile.limits)
        self.operations += [self._set, self._write_together]
        self.users: list[tuple[Client, asyncio.Task]] = []
        #: For each feed: the repairs before its first change, the number of changes that it has passed, and its prefix.
        self.known_repairs: dict[Client, int] = {}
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
        if self.random.random() < 0.4 or self.world.profile.has("repair"):
            self._watch(client)
        if self.random.random() < 0.4:
            client.spawn(self._follow(client))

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

    async def _write_together(self, client: Client, config: kit.Dict) -> None:
        """Makes calls that share a batch. At the quota, only some of them may be rejected."""
        calls = [self.random.choice([self._set, self._delete])(client, config) for _ in range(3)]
        await asyncio.gather(*(self.world.attempt(client, call) for call in calls))

    async def _update(self, client: Client, config: kit.Dict) -> None:
        with self._writing(client) as (value, write):
            keys = self.random.sample(KEYS, self.random.choice([2, 3]))
            assert await config.update(dict.fromkeys(keys, value), ttl=self._ttl()) == write.version

    async def _delete(self, client: Client, config: kit.Dict) -> None:
        key, begun_at = self.random.choice(KEYS), self.world.now
        deletions = self.model.deletions[key]
        with needs_no_space("a delete"):
            existed = await config.delete(key)
        if existed:
            assert self.model.deletions[key] > deletions, "a delete has reported a key that did not exist"
        assert any(key not in state for state in self.model.states_since(begun_at)), "a delete had no effect"

    async def _increment(self, client: Client, config: kit.Dict) -> None:
        total = await config.increment(COUNT, ttl=self._ttl())
        self.model.sums[total] -= 1
        assert self.model.sums[total] >= 0, "two increments have returned the same sum"

    async def _touch(self, client: Client, config: kit.Dict) -> None:
        key, begun_at = self.random.choice(KEYS), self.world.now
        with needs_no_space("touch"):
            await config.touch(key, self._ttl())
        left = await config.ttl(key)
        assert any((key in state) == (left is not None) for state in self.model.states_since(begun_at)), "stale TTL"
        assert left is None or left == math.inf or 0 <= left <= 3 + 1e-6

    async def _clear(self, client: Client, config: kit.Dict) -> None:
        prefix, begun_at = self.random.choice(PREFIXES), self.world.now
        with needs_no_space("clear"):
            await config.clear(prefix)
            states = self.model.states_since(begun_at)
            assert not any(all(key in one for one in states) for key in within(prefix, states[0])), "keys have remained"

    async def _scan(self, client: Client, config: kit.Dict) -> None:
        prefix, after, begun_at = self.random.choice(PREFIXES), self.random.choice([None, *KEYS]), self.world.now
        page = await config.scan(prefix, after=after, limit=2)
        recent = [
            [entry for entry in entries if entry[0].startswith(prefix) and entry[0] > (after or "")]
            for entries in self.model.entries[-len(self.model.states_since(begun_at)) :]
        ]
        if self.are_reads_atomic:
            assert page in [entries[:2] for entries in recent], "stale page"
        keys = [entry.key for entry in page]
        assert keys == sorted(set(keys)) and len(keys) <= 2, "a page is not sorted, or is too long"
        assert all(any(entry in entries for entries in recent) for entry in page), "stale page"
        lasting = set.intersection(*({key for key, _, _ in entries} for entries in recent))
        assert all(key in keys or (len(keys) == 2 and key > keys[-1]) for key in lasting), "a scan has skipped a key"

    async def _get_many(self, client: Client, config: kit.Dict) -> None:
        begun_at = self.world.now
        if self.random.random() < 0.5:
            assert await config.contents("a") in [within("a", one) for one in self.model.states_since(begun_at)], (
                "stale keys"
            )
            return
        found, states = await config.get_many(KEYS), self.model.states_since(begun_at)
        assert all(any(found.get(key) == one.get(key) for one in states) for key in KEYS), "stale keys"
        if self.are_reads_atomic:
            assert found in [{key: one[key] for key in KEYS if key in one} for one in states], "stale keys"

    async def _write_elsewhere(self, client: Client, _: kit.Dict) -> None:
        """Writes to another dict, which shares the history."""
        other = client.shared.dict("other")
        await other.update({"a": 1, "b": 2})
        await other.delete("a")
        await other.delete("b")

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
        if await client.shared.limiter("mail", RATE, BURST).allows() and not self.world.profile.has("clock"):
            self.admitted.append((begun_at, self.world.now))
            for start, _ in self.admitted:
                count = sum(other >= start for other, _ in self.admitted)
                assert count <= BURST + RATE * (self.world.now - start) + 1e-3, "the rate limit was exceeded"

    def _watch(self, client: Client) -> None:
        config, prefix, key = client.shared.dict(DICT), self.random.choice(PREFIXES), self.random.choice(KEYS)
        if self.random.random() < 0.25:
            Watcher(self.world, client, "a key", config.watch(key), lambda: self.model.values.get(key))
        else:
            values = config.watch(prefix=prefix)
            Watcher(self.world, client, f"the prefix {prefix!r}", values, lambda: within(prefix, self.model.values))

    async def _follow(self, client: Client) -> None:
        """Reads the whole change feed, and often resumes it as a restarted application would."""
        model, config = self.model, client.shared.within(None).dict(DICT)
        since, resumed_at, self.followed[client] = 0, 0, 0
        resume_chance = self.random.choice([0, 0.3])
        while True:
            repairs = len(model.repairs)
            self.known_repairs.pop(client, None)
            try:
                if since is None:
                    since = (await config.contents()).version
                    resumed_at = self.followed[client] = model.positions[since]
                async for change in config.changes(since=since, prefix=self.prefixes[client]):
                    position = self._skip_other_keys(client)
                    assert model.changes[position:][:1] == [(change.key, change.value)], "a change was skipped"
                    unknown = model.repairs[self.known_repairs.setdefault(client, len(model.repairs)) :]
                    assert not unknown or position < unknown[0], "a change feed was not told of a repair"
                    self.followed[client] += 1
                    if self.world.profile.first_format > 1:  # format 1 cannot resume in a write with several keys
                        since, resumed_at = change.version, self.followed[client]
                        if self.random.random() < resume_chance:
                            break
            except kit.BeginAgain:
                behind = len(model.changes) - resumed_at + model.other_changes
                assert behind > model.kept_changes or len(model.repairs) > repairs, "no change was dropped"
                since = None
            except PermissionDenied:
                self.followed[client] = resumed_at
                await asyncio.sleep(RETRY_S)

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
                and all(one.is_killed or known == len(model.repairs) for one, known in self.known_repairs.items())
                and all(self._skip_other_keys(one) == len(model.changes) for one in self.followed if not one.is_killed)
            )

        await world.eventually(is_settled, 120, "calls end, keys expire, and feeds see the last change and repair")
