"""Dicts, counters, sets and limits with real nodes and many clients (docs/kit/dicts.md)."""

import asyncio
import time
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from raftify_ffi import InvalidArgument, Refused, kit
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._common.retry import with_retries
from raftify_ffi.kit._dicts.handles import Change, Entry, Transaction
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure


async def test_many_clients_that_compare_and_set_lose_nothing(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    codes = set[str | None]()

    async def client(number: int) -> None:
        async with kit.connect(*cluster.addrs.values()) as shared:
            money = shared.dict("money")

            async def move(keys: Transaction) -> None:
                ann = await keys.get("ann", 100)
                bob = await keys.get("bob", 0)
                if ann + bob != 100:
                    raise ArithmeticError("these two are of different moments")
                keys.set("ann", ann - 1)
                keys.set("bob", bob + 1)
                assert await keys.get("bob") == bob + 1

            for _ in range(5):
                await money.transaction(move)
                while True:
                    entry = await money.entry("count") or Entry(0, 0)
                    try:
                        await money.set("count", entry.value + 1, if_version=entry.version)
                        break
                    except Refused as refused:
                        codes.add(refused.code)

    await asyncio.gather(*map(client, range(6)))
    assert codes <= {"changed"}
    async with kit.on(cluster[1].raft) as shared:
        assert await shared.dict("money").contents() == {"ann": 70, "bob": 30, "count": 30}

        async def fail(keys: Transaction) -> None:
            keys.set("ann", await keys.get("ann") - 1)
            keys.delete("bob")
            raise LookupError("bob")

        with pytest.raises(LookupError):
            await shared.dict("money").transaction(fail)
        assert (await shared.dict("money").contents())["ann"] == 70


async def test_keys_expire_in_a_quiet_cluster_and_never_early(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        codes = shared.dict("codes")
        begun = time.monotonic()
        await codes.update({"ann": 1, "bob": 2}, ttl=0.5)
        await codes.set("bob", 3)
        await failure.fail(cluster.leader)
        values = codes.watch("ann")
        while (value := await with_retries(partial(anext, values))) is not None:
            assert value == 1
        assert time.monotonic() - begun >= 0.5
        assert await with_retries(codes.contents) == {"bob": 3}


async def test_changes_come_once_each_and_values_when_they_change(raft_cluster: RaftClusters, failure: Failure) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()) as shared:
        theme = shared.dict("theme")
        await theme.set("colour", "red")
        contents = await theme.contents()
        assert (contents, contents.version) == ({"colour": "red"}, (await theme.entry("colour") or Entry(0, 0)).version)
        changes, values = theme.changes(since=contents.version), theme.watch("colour", "none")
        everything = theme.watch()
        assert (await anext(values), await anext(everything)) == ("red", {"colour": "red"})
        coming = asyncio.create_task(anext(changes))
        versions = [await theme.set("size", number) for number in range(5)]
        await theme.delete("colour")
        assert await anext(values) == "none"
        await failure.fail(cluster.leader)
        versions.append(await cluster_set(theme, "size", [b"\xff", {"a": None}]))
        found = [await coming, *[await anext(changes) for _ in range(6)]]
        assert found[5].deleted and found[5].key == "colour"
        assert [one for one in found if not one.deleted] == [
            Change("size", value, version, False)
            for value, version in zip([*range(5), [b"\xff", {"a": None}]], versions)
        ]
        while await with_retries(partial(anext, everything)) != {"size": [b"\xff", {"a": None}]}:
            pass
        assert (await anext(theme.changes(since=versions[3]))).version == versions[4]
        present = theme.changes()
        coming = asyncio.create_task(anext(present))
        while not coming.done():
            await theme.set("colour", "blue")
        assert coming.result().value == "blue"


async def cluster_set(theme: Any, key: str, value: Any) -> int:
    """Sets a key once, also if the leader has just died."""
    before = await with_retries(partial(theme.entry, key))
    with suppress(Refused):  # it was set by a call whose answer was lost
        await with_retries(partial(theme.set, key, value, if_version=before.version))
    version: int = (await with_retries(partial(theme.entry, key))).version
    return version


async def test_who_was_away_for_too_long_has_to_begin_again(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftify_ffi.kit._dicts.history._MAX_KEPT_CHANGES", 3)
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.on(cluster[1].raft) as shared:
        theme = shared.dict("theme")
        first = await theme.set("size", 0)
        for number in range(1, 6):
            await theme.set("size", number)
        with pytest.raises(kit.BeginAgain, match=f"the dict 'theme' after version {first} are no longer kept"):
            await anext(theme.changes(since=first))


async def test_counters_sets_and_limits_count_for_all_programs(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)

    def thread() -> list[Any]:
        with kit.connect_blocking(*cluster.addrs.values()) as shared:
            theme = shared.dict("theme")
            version = theme.set("size", 5)
            theme.transaction(lambda keys: keys.set("size", keys.get("size") + 1))
            changes, sizes = theme.changes(since=version), theme.watch("size")
            with pytest.raises(Refused, match="not the expected"):
                theme.set("size", 9, if_version=version)
            return [
                shared.counter("visits").add(5),
                shared.set("seen").add("ann", b"\xff", 5, "ann"),
                shared.limiter("mail", 0.001, 2).allows(),
                next(changes).value,
                next(sizes),
                theme.contents(),
            ]

    async with kit.on(cluster[1].raft) as shared:
        visits, seen, limiter = shared.counter("visits"), shared.set("seen"), shared.limiter("mail", 0.001, 2)
        values = visits.watch()
        assert (await visits.add(), await anext(values)) == (1, 1)
        assert await asyncio.to_thread(thread) == [6, 3, True, 6, 6, {"size": 6}]
        assert await anext(values) == 6
        assert await seen.contents() == {"ann", b"\xff", 5}
        assert (await seen.has("ann"), await seen.discard("ann", "bob"), await seen.size()) == (True, 1, 2)
        assert [await limiter.allows(), await limiter.allows()] == [True, False]
        await shared.limiter("quick", 1000, 1).wait()
        await shared.limiter("quick", 1000, 1).wait()
        with pytest.raises(InvalidArgument, match=r"a set member must be a string, an integer or bytes, not 1\.5"):
            await seen.add(1.5)  # type: ignore[arg-type]
        with pytest.raises(Refused, match="can never admit 3 in one call"):
            await limiter.wait(3)
