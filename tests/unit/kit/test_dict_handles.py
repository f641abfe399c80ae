"""Increments, TTLs, scans, prefix watches and typed values of dicts, on a real node (docs/kit/dicts.md)."""

import asyncio
import math
from dataclasses import dataclass

import pytest

from raftify_ffi import InvalidArgument, Refused, Replicated, command, kit
from raftify_ffi.kit import Dicts, SharedState
from raftify_ffi.kit._common.values import Seconds
from raftify_ffi.kit._dicts import feed
from raftify_ffi.testing import RaftClusters


@dataclass
class User:
    name: str
    age: int = 0


async def test_increments_and_ttls(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        hits = shared.dict("hits")
        assert sorted(await asyncio.gather(*(hits.increment("a", ttl="1h") for _ in range(5)))) == [1, 2, 3, 4, 5]
        assert await hits.increment("a", -7, ttl="1d") == -2 and 3000 < await hits.ttl("a") <= 3600
        entry = await hits.entry("a")
        assert await hits.touch("a", "1d") and 86000 < await hits.ttl("a") <= 86400
        assert await hits.touch("a", None) and await hits.ttl("a") == math.inf
        assert await hits.entry("a") == entry
        assert (await hits.touch("b", 5), await hits.ttl("b")) == (False, None)
        with pytest.raises(Refused, match="does not exist"):
            await hits.increment("b", create=False)
        for wrong in (1.5, True, "1", 1 << 70):
            with pytest.raises(InvalidArgument):
                await hits.increment("a", wrong)
        values = hits.watch("a")
        await hits.touch("a", "10ms")
        while await anext(values) is not None:
            pass


class Guarded(Dicts):
    """Rejects writes to frozen keys, and records all others."""

    frozen: set[str]
    seen: list[tuple[list[str], list[str]]]

    def __init__(self) -> None:
        super().__init__()
        self.frozen, self.seen = set(), []

    @command
    def freeze(self, key: str) -> None:
        self.frozen.add(key)

    @command
    def write(
        self, name: str, values: dict[str, bytes | None], versions: dict[str, int], ttls: dict[str, Seconds]
    ) -> int:
        if self.frozen & values.keys():
            raise Refused("the key is frozen")
        self.seen.append(([*values], [*ttls]))
        return super().write(name, {**values}, versions, {**ttls})


class GuardedState(Replicated):
    dicts: Guarded

    def __init__(self) -> None:
        self.dicts = Guarded()


async def test_every_change_passes_through_the_write_of_a_subclass(raft_cluster: RaftClusters) -> None:
    raft = (await raft_cluster(GuardedState, nodes=1))[1].raft
    async with kit.on(raft) as shared:
        hits = shared.dict("hits")
        assert [await hits.increment("a", ttl="1h"), await hits.increment("a", ttl="1d")] == [1, 2]
        entry = await hits.entry("a")
        assert await hits.ttl("a") <= 3600 and await hits.touch("a", None)
        assert raft.store.dicts.seen == [(["a"], ["a"]), (["a"], []), (["a"], [])]
        await raft.at("dicts").call(Guarded.freeze, "a")
        for call in (hits.increment("a"), hits.touch("a", 1), hits.clear(), hits.delete("a"), hits.set("a", 0)):
            with pytest.raises(Refused, match="frozen"):
                await call
        assert (await hits.entry("a"), await hits.ttl("a")) == (entry, math.inf)


async def test_a_rejected_write_does_not_repeat_the_others_of_its_batch(raft_cluster: RaftClusters) -> None:
    raft = (await raft_cluster(GuardedState, nodes=1))[1].raft
    async with kit.on(raft) as shared:
        hits = shared.dict("hits")
        await hits.set("old", 1)
        await raft.at("dicts").call(Guarded.freeze, "frozen")
        # The first call is sent on its own, and the others form a batch.
        calls = (
            hits.set("a", 1),
            hits.set("b", 1, ttl="1h"),
            hits.delete("old"),
            hits.delete("frozen"),
            hits.set("c", 1),
        )
        _, _, existed, error, _ = await asyncio.gather(*calls, return_exceptions=True)
        assert existed is True and isinstance(error, Refused) and await hits.contents() == dict.fromkeys("abc", 1)
        assert sorted(raft.store.dicts.seen) == [(["a"], []), (["b"], ["b"]), (["c"], []), (["old"], []), (["old"], [])]


async def test_delete_reports_whether_the_key_existed(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        theme = shared.dict("theme")
        version = await theme.update({"a": None, "b": 2, "c": 3})
        assert [await theme.delete("a"), await theme.delete("a"), await theme.delete("a", if_version=0)] == [1, 0, 0]
        assert await theme.delete("c", if_version=version) is True
        assert sorted(await asyncio.gather(*map(theme.delete, "xbby"))) == [False, False, False, True]


async def test_large_dicts_are_read_and_cleared_in_pages(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        users, values = shared.dict("users"), {f"user:{number}": number for number in range(2500)}
        version = await users.update({**values, "other": 0})
        keys = sorted(values)
        assert await users.scan("user:", after=keys[1], limit=2) == [(key, values[key], version) for key in keys[2:4]]
        assert [one.key for one in await users.scan("user:", limit=None)] == keys
        assert (len(await users.scan()), await users.size()) == (1000, 2501)
        assert await users.get_many(["absent", *keys]) == await users.contents("user:") == values
        assert (await users.clear("user:"), await users.clear(), await users.clear()) == (2500, 1, 0)
        await users.update(dict.fromkeys("abc", bytes(600_000)))
        assert len(await users.scan()) == len(await users.get_many(iter("abc"))) == 3
        for wrong in (users.scan(limit=0), users.scan(7), users.get_many("abc"), users.clear(None)):
            with pytest.raises(InvalidArgument):
                await wrong


async def test_a_watch_fetches_only_changes(raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(feed, "PAGE_KEYS", 2)
    monkeypatch.setattr("raftify_ffi.kit._dicts.history._MAX_KEPT_CHANGES", 20)
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        config, long = shared.dict("config"), "a" * 100
        since = await config.update({f"{long}1": 1, f"{long}2": 2, f"{long}3": 3, "b": 0})
        everything, some, changes = config.watch(), config.watch(prefix=long), config.changes(since=since, prefix=long)
        assert (len(await anext(everything)), len(await anext(some))) == (4, 3)
        await cluster.at("dicts").call(Dicts.write, "config", dict.fromkeys(map(str, range(30)), b"\x01"), {}, {})
        assert len(await anext(everything)) == 34, "the watch recovers after falling behind"
        with pytest.raises(kit.BeginAgain):
            await anext(changes)
        await config.delete(f"{long}3")
        assert (len(await anext(everything)), len(await anext(some))) == (33, 2)
        changes = config.changes(since=(await config.contents(long)).version, prefix=long)
        monkeypatch.setattr(feed.Copy, "_page", None)
        coming = asyncio.gather(anext(some), anext(changes))
        await config.set(f"{long[:80]}b", 1)
        await config.set(f"{long}1", 5)
        values, change = await coming
        assert (values, change[:2]) == ({f"{long}1": 5, f"{long}2": 2}, (f"{long}1", 5))
        assert len(await anext(everything)) == 34
        with pytest.raises(InvalidArgument, match="either a key or a prefix"):
            config.watch("a", prefix="a")


async def test_a_typed_dict_checks_and_decodes_its_values(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared:
        users, ann = shared.dict("users", User), User("ann", 30)
        version = await users.set("ann", ann)
        assert await shared.dict("users").get("ann") == {"name": "ann", "age": 30}
        assert await users.get("ann") == await anext(users.watch("ann")) == ann
        assert await users.contents() == await users.get_many(["ann"]) == await anext(users.watch()) == {"ann": ann}
        assert (await users.entry("ann"), await users.scan()) == ((ann, version), [("ann", ann, version)])
        for wrong in (users.set("bob", "bob"), users.update({"bob": User(7)}), users.increment("bob")):
            with pytest.raises(InvalidArgument, match="a valid User"):
                await wrong
        await shared.dict("users").set("bob", 7)
        with pytest.raises(kit.WrongType, match="key 'bob' in the dict 'users'"):
            await users.get("bob")

        async def birthday(keys: kit.Transaction[User]) -> None:
            keys.set("ann", User("ann", (await keys.get("ann")).age + 1))

        await users.transaction(birthday)
        changes = users.changes(since=version)
        with pytest.raises(kit.WrongType):
            await anext(changes)
        assert (await anext(changes)).value == User("ann", 31)


async def test_the_blocking_handle(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    def use() -> None:
        with kit.connect_blocking(*cluster.addrs.values()) as shared:
            hits = shared.dict("hits", int)
            assert [hits.increment("a:1", ttl=600), hits.increment("a:1", 2), hits.increment("b")] == [1, 3, 1]
            assert hits.touch("b", 600) and hits.ttl("b") <= 600 and hits.size() == 2
            assert hits.get_many(["a:1", "c"]) == hits.contents("a:") == {"a:1": 3}
            (entry,) = hits.scan(limit=1)
            with hits.watch(prefix="a:") as values, hits.changes(since=entry.version, prefix="a:") as changes:
                assert next(values) == {"a:1": 3}
                assert hits.clear("a:") == 1
                assert next(values) == {} and next(changes).deleted
            assert (hits.delete("b"), hits.delete("b")) == (True, False)
            with pytest.raises(InvalidArgument, match="is not a valid int"):
                hits.set("a", "text")

    await asyncio.to_thread(use)
