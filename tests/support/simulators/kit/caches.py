"""The workload for caches and for the quotas of prefixes and of the cluster. The leader's real rules judge its commands."""

import asyncio
from itertools import count
from typing import NamedTuple

from msgspec import msgpack

from raftify_ffi import QuotaExceeded
from raftify_ffi._formats import HEADROOM_FORMAT
from raftify_ffi._model.call_format import split_headroom

from .cluster import Entry, decode
from .limits import limit
from .quota import is_accepted
from .watchers import Watcher
from .world import Client, World

PREFIXES = ("ann", "bob")
#: The dicts that become caches, and one for each prefix that never does.
CACHES = ("ann:pages", "ann:thumbnails", "bob:pages")
DICTS = (*CACHES, "ann:orders", "bob:orders")
KEYS = "abcdef"
#: What the documentation says that a key counts for in its cache, besides its length and its value.
KEY_BYTES = 100
#: The most that the state may need for a dict or for one of its keys, besides their data.
MAX_OVERHEAD_BYTES = 1000


class Value(NamedTuple):
    data: bytes
    #: Rises with each write.
    age: int
    may_expire: bool


class Caches:
    def __init__(self, world: World) -> None:
        self.world, self.random, self.cluster = world, world.random, world.cluster
        self.dicts: dict[str, dict[str, Value]] = {name: {} for name in DICTS}
        self.max_sizes: dict[str, int] = {}
        self.quotas: dict[str, int] = {}
        #: The caches that have had at most one page of keys to index, and so may have no delay in evicting.
        self.indexed: set[str] = set()
        #: The quotas that have been nearly reached. The cluster's has the prefix "".
        self.were_near: set[str] = set()
        self.users: list[tuple[Client, asyncio.Task]] = []
        self._ages = count()
        empty = self.cluster.nodes[0].machine.state_size()
        self.cluster.enforce_quota(empty + self.random.choice([6000, 12_000, 10**6]))
        self.cluster.observers.append(self._observe)
        self.cluster.judges.append(self._check_verdict)
        world.settled.append(lambda: all(self._size(name) <= most for name, most in self.max_sizes.items()))

    # ---- eviction

    def _size(self, name: str) -> int:
        return sum(size_of(key, value) for key, value in self.dicts[name].items())

    def _observe(self, entry: Entry) -> None:
        arguments, dicts = entry.arguments, self.cluster.state.dicts
        name, written = arguments.get("name"), {}
        if entry.refusal is not None:
            return
        if entry.name == "set_prefix_quota":
            self.quotas[arguments["prefix"]] = arguments["quota"] or 10**9
        elif entry.name == "limit_cache":
            self._set_max_size(name, arguments["max_size"])
        elif entry.name in ("write", "write_each"):
            written = self._write(name, arguments)
        stored = {name: dict(dicts.items.scan_stored(name, None)) for name in DICTS}
        lost = {
            (name, key): value for name in DICTS for key, value in self.dicts[name].items() if key not in stored[name]
        }
        for dict_name, key in lost:
            del self.dicts[dict_name][key]
        for dict_name, values in self.dicts.items():
            found = {key: item.data for key, item in stored[dict_name].items()}
            assert found == {key: value.data for key, value in values.items()}, f"{dict_name} has wrong values"
        if entry.name == "pass_time":
            lost = {place: value for place, value in lost.items() if not value.may_expire}
        assert {name for name, _ in lost} <= self.max_sizes.keys(), f"a dict that is no cache has lost a key: {lost}"
        if entry.name == "evict_cached_keys":
            self._check_given_way(arguments["prefix"], lost)
        else:
            for cache in self.max_sizes:
                own = {key: value for (one, key), value in lost.items() if one == cache}
                self._check_evicted(cache, own, written if cache == name else {}, entry)
        for cache in self.indexed:
            info = dicts.cache_info(cache)
            assert (info.size, info.max_size) == (self._size(cache), self.max_sizes[cache]), "wrong size of a cache"
        self.were_near.update(prefix for prefix, size, quota in self._limits(*PREFIXES) if size >= 0.95 * quota)

    def _set_max_size(self, name: str, max_size: int | None) -> None:
        if max_size is None:
            self.max_sizes.pop(name, None)
            self.indexed.discard(name)
            return
        if name not in self.max_sizes and len(self.dicts[name]) < limit("kit._dicts.caches._MAX_KEYS_PER_STEP"):
            self.indexed.add(name)
        self.max_sizes[name] = max_size

    def _write(self, name: str, arguments: dict) -> dict[str, bytes | None]:
        values = iter(arguments["values"].items())
        for size in arguments.get("sizes") or [len(arguments["values"])]:
            for key, data in sorted(next(values) for _ in range(size)):
                if data is None:
                    self.dicts[name].pop(key, None)
                else:
                    self.dicts[name][key] = Value(data, next(self._ages), key in arguments["ttls"])
        return arguments["values"]

    def _check_evicted(self, name: str, lost: dict[str, Value], written: dict, entry: Entry) -> None:
        """Checks that a cache has evicted its oldest keys, and neither more nor fewer than it had to."""
        most, size = self.max_sizes[name], self._size(name)
        if name in self.indexed and limit("kit._dicts.caches._MAX_KEYS_PER_STEP") > len(KEYS):
            assert size <= most, f"the cache {name} exceeds its limit"
        oversized = {key for key, value in lost.items() if key in written and size_of(key, value) > most}
        if displaced := {key: value for key, value in lost.items() if key not in oversized}:
            key, newest = max(displaced.items(), key=lambda item: item[1].age)
            assert all(value.age > newest.age for value in self.dicts[name].values()), "an older key was not evicted"
            # One command may make several writes, or expire keys after it has evicted others.
            if entry.name not in ("write_each", "pass_time"):
                assert size + size_of(key, newest) > most, f"the cache {name} has evicted a key needlessly"

    def _check_given_way(self, start: str, lost: dict[tuple[str, str], Value]) -> None:
        assert all(name.startswith(start) for name, _ in lost), "the cache of another prefix has given way"
        newest = max((value.age for value in lost.values()), default=-1)
        kept = (value for name in self.indexed if name.startswith(start) for value in self.dicts[name].values())
        assert all(value.age > newest for value in kept), "an older key was not evicted"
        assert start.removesuffix(":") in self.were_near, "caches have given way far below the quota"

    # ---- quotas

    def _limits(self, *prefixes: str) -> list[tuple[str, int, int]]:
        """Returns the prefix, the size and the quota of the cluster's limit, and of those of these prefixes."""
        found = [("", self.cluster.nodes[0].machine.state_size(), self.cluster.quota)]
        for prefix in prefixes:
            size, names = (
                self.cluster.state.__raftify_prefixes__().size(prefix),
                [one for one in DICTS if one.startswith(prefix)],
            )
            values = [value for name in names for value in self.dicts[name].values()]
            data = sum(len(value.data) for value in values)
            assert data <= size <= 2 * data + MAX_OVERHEAD_BYTES * (len(names) + len(values)), "wrong size of a prefix"
            found.append((prefix, size, self.quotas.get(prefix, 10**9)))
        return found

    def _check_verdict(self, data: bytes, verdict: object) -> None:
        percent, call = split_headroom(data)
        part, name, arguments = decode(call)
        if name not in ("write", "write_each"):
            assert verdict is data or (name == "limit_cache" and arguments["max_size"]), f"{name} was held back"
            return
        if percent and self.cluster.format < HEADROOM_FORMAT:
            assert verdict is data, "a call that this format cannot read must be logged, and fail there"
            return
        limits = self._limits(arguments["name"].partition(":")[0])
        reached = [prefix for prefix, size, quota in limits if size >= quota]
        spent = [prefix for prefix, size, quota in limits if size >= quota + quota * percent // 800]
        adds_nothing = is_accepted(self.cluster.state, part, name, arguments)
        if verdict is data:
            assert not spent or adds_nothing is not False, f"a write was accepted above the quota of {spent}"
            return
        assert reached and not adds_nothing, "a write was held back below its quotas"
        if isinstance(verdict, QuotaExceeded):
            prefix = next((one for one in PREFIXES if f"--prefix {one}" in str(verdict)), "")
            assert prefix in spent, f"a write was rejected for a quota that has room: {verdict}"
            evictable = sum(self._size(name) for name in self.indexed if name.startswith(prefix))
            assert not evictable, "a write was rejected before the caches had given way"

    # ---- clients

    def start(self, client: Client) -> None:
        self.users += [(client, client.spawn(self._user(client))) for _ in range(2)]
        name, shrunk = self.random.choice(CACHES), self.world.profile.limits
        if "_classes.timed.MAX_ALARMS_PER_COMMAND" in shrunk:
            return  # a key then expires a few commands before it is deleted, which is what wakes its watch

        def expected() -> dict[str, object]:
            return {key: msgpack.decode(value.data) for key, value in self.dicts[name].items()}

        keys, key = client.shared.dict(name), self.random.choice(KEYS)
        Watcher(self.world, client, "a cached key", keys.watch(key), lambda: expected().get(key))
        # A shortened history is smaller than one of these values, so a watch of the dict could never catch up.
        if not any(one.startswith(("kit._dicts.state.", "kit._dicts.history.")) for one in shrunk):
            Watcher(self.world, client, "a cache", keys.watch(), expected)

    async def _user(self, client: Client) -> None:
        while not self.world.is_healed:
            await self.world.attempt(client, self._use(client))
            await self.world.think(1)

    async def _use(self, client: Client) -> None:
        rng = self.random
        shared = client.shared.with_headroom(rng.choice([0, 0, 0, 0.5, 1]))
        keys, choice = shared.dict(rng.choice(DICTS)), rng.random()
        if choice < 0.25:
            await self._configure(client)
        elif choice < 0.35:
            await keys.delete(rng.choice(KEYS))
        else:
            values = {
                key: rng.randbytes(rng.choice([4, 150, 400, 900])) for key in rng.sample(KEYS, rng.choice([1, 1, 3]))
            }
            await keys.update(values, ttl=rng.choice([None, None, None, 2]))

    async def _configure(self, client: Client) -> None:
        rng = self.random
        if rng.random() < 0.6:
            await client.shared.dict(rng.choice(CACHES)).set_max_size(rng.choice([None, 700, 1500, 1500, 10**6]))
        else:
            await client.shared.set_prefix_quota(rng.choice(PREFIXES), rng.choice([None, 2500, 5000]))

    async def finish(self) -> None:
        users = [task for client, task in self.users if not client.is_killed]
        await self.world.eventually(lambda: all(task.done() for task in users), 30, "calls end")


def size_of(key: str, value: Value) -> int:
    return len(key) + len(value.data) + KEY_BYTES
