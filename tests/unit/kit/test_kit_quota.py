"""The kit at the state quota, and its length limits, on real nodes."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
from polling import until

from raftify_ffi import ProposalTooLarge, QuotaExceeded, Refused, kit
from raftify_ffi.kit import SharedState, _sets
from raftify_ffi.kit._dicts import stored
from raftify_ffi.testing import Cluster, RaftClusters

QUOTA = 400_000
SEEDS = 2


async def fill(shared: kit.Shared) -> list[str]:
    """Writes until the cluster rejects a write, and returns the keys."""
    keys: list[str] = []
    with pytest.raises(QuotaExceeded) as caught:
        for number in range(100):
            await shared.dict("filler").set(str(number), bytes(20_000))
            keys.append(str(number))
    assert (caught.value.committed, caught.value.retryable) == (False, False)
    return keys


async def once_there_is_room(write: Callable[[], Awaitable[object]]) -> None:
    for _ in range(3000):
        try:
            await write()
        except QuotaExceeded:
            await asyncio.sleep(0.01)
        else:
            return
    pytest.fail("writes did not resume")


async def test_a_full_cluster_keeps_locks_drains_queues_and_accepts_deletes(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3, state_quota=QUOTA)
    async with kit.connect(*cluster.addrs.values()) as shared:
        small, queue = shared.dict("small"), shared.queue("mail")
        await small.update({"a": 1, "b": 2, "c": 3})
        await shared.set("set").add(1)
        await shared.counter("counter").add()
        await asyncio.gather(*(queue.put(number) for number in range(4)))
        await small.set("expires", 1, ttl=1)
        first = await shared.queue("once").put(1, idempotency_key="order 1")
        await shared.timers.every("daily", "1d", queue="once")
        async with shared.lock("held", ttl=10):
            keys = await fill(shared)
            assert 17 <= len(keys) <= 21
            await cluster.leader.raft.set_state_quota(QUOTA // 2)
            for rejected in (
                queue.put(5),
                shared.counter("new").add(),
                shared.set("set").add(2),
                shared.within(30).lock("other").__aenter__(),
                shared.election("scheduler").run(lambda _: asyncio.sleep(0)),
            ):
                with pytest.raises(QuotaExceeded):
                    await rejected
            # Calls that add nothing have their usual outcome.
            with pytest.raises(Refused, match="not the expected 0"):
                await small.set("c", "longer", if_version=0)
            with pytest.raises(kit.NotAcquired):
                await shared.lock("held").acquire(timeout=0)
            await small.set("c", 2)
            assert (await small.increment("c"), await small.replace("absent", 1)) == (3, False)
            assert (await shared.set("set").add(1), await shared.counter("counter").add(0)) == (0, 1)
            assert await shared.queue("once").put(1, idempotency_key="order 1") == first
            assert not await shared.timers.every("daily", "1d", queue="once")
            mixed = await asyncio.gather(
                small.set("x", 1), small.delete("a"), small.set("y", 1), small.delete("b"), return_exceptions=True
            )
            assert [type(one) for one in mixed] == [QuotaExceeded, bool] * 2
            assert (await shared.set("set").discard(1), await shared.counter("counter").set(0)) == (1, 1)
            jobs = await asyncio.gather(*(queue.take() for _ in range(4)))
            assert await jobs[0].renew() and await jobs[0].fail("again", retry_in=0)
            assert await asyncio.gather(*(job.done() for job in jobs[1:])) == [True] * 3
            assert await (await queue.take()).done()
            async for value in small.watch("expires"):
                if value is None:
                    break
            assert dict(await small.contents()) == {"c": 3}
        assert await shared.locks() == []
        await asyncio.gather(*map(shared.dict("filler").delete, keys))
        await once_there_is_room(lambda: small.set("x", 1))


async def test_one_large_call_is_split_or_rejected_before_it_is_logged(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(60)
        for module in (stored, _sets):
            monkeypatch.setattr(module, "MAX_COMMAND_ITEMS", 2)
        with pytest.raises(Refused, match="has 3 keys, but the limit is 2") as caught:
            await shared.dict("d").update(dict.fromkeys("abc", 1))
        assert (caught.value.code, await shared.dict("d").size()) == ("too_many", 0)
        assert (await shared.set("s").add(*"abcab"), await shared.set("s").discard(*"xbcac")) == (3, 3)


async def test_a_set_splits_its_calls_to_fit_a_lower_max_proposal_size(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, max_proposal_size=20_000)
    async with kit.connect(*cluster.addrs.values()).within(60) as shared:
        members = [f"{number:03000}" for number in range(30)]
        assert (await shared.set("s").add(*members), await shared.set("s").discard(*members[1:])) == (30, 29)
        with pytest.raises(ProposalTooLarge, match="max_proposal_size"):
            await shared.set("s").add("x" * 30_000)


@pytest.mark.parametrize("prefix", ["", "app"])
async def test_at_a_quota_a_timer_keeps_only_one_job(raft_cluster: RaftClusters, prefix: str) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    raft = cluster.leader.raft
    async with kit.connect(*cluster.addrs.values()).within(60) as shared:
        queue, clock = shared.queue("app:fired"), shared.queue("clock")
        await shared.timers.every("large", 0.01, queue="app:fired", value=bytes(10_000))
        await shared.timers.every("clock", 0.01, queue="clock")
        set_quota = partial(shared.set_prefix_quota, prefix) if prefix else raft.set_state_quota
        await set_quota(5000)
        await until(lambda: raft.store.queues._throttled_timers)
        await queue.purge()
        job = await queue.take(timeout=60)  # it still fires, so that it can start a cleanup
        await job.dead_letter()
        for _ in range(5):
            await (await clock.take(timeout=60)).done()
        counts = await queue.counts()
        assert (counts.waiting, counts.dead) == (0, 1)
        await set_quota(10_000_000)
        assert (await queue.take(timeout=60)).number > job.number


async def disturb(cluster: Cluster[SharedState], rng: random.Random) -> None:
    node = rng.choice(cluster.nodes)
    if rng.random() < 0.6:
        await node.raft.snapshot()
    await (cluster.restart_all() if rng.random() < 0.3 else node.restart())
    await cluster.wait_for_leader()


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_the_state_matches_a_model_and_stays_near_the_quota(raft_cluster: RaftClusters, seed: int) -> None:
    rng = random.Random(seed)
    cluster = await raft_cluster(SharedState, nodes=3, state_quota=QUOTA)
    model: dict[str, bytes] = {}
    rejections = 0
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(60)
        data = shared.dict("data")

        async def change(key: str, value: bytes | None) -> None:
            nonlocal rejections
            if value is None:
                await data.delete(key)
                model.pop(key, None)
                return
            try:
                await data.set(key, value)
            except QuotaExceeded:
                rejections += 1
            else:
                model[key] = value

        for step in range(60):
            keys = rng.sample(range(200), rng.randint(1, 6))
            sizes = [rng.choice((None, 10, 10, 15_000, 30_000)) for _ in keys]
            await asyncio.gather(*(change(str(key), size and rng.randbytes(size)) for key, size in zip(keys, sizes)))  # type: ignore[arg-type]
            assert sum(map(len, model.values())) <= QUOTA * 5 // 4 + 6 * 30_000
            if step % 25 == 20:
                await disturb(cluster, rng)
            if step == 40:
                await asyncio.gather(*(change(key, None) for key in list(model)))
                await once_there_is_room(lambda: shared.counter("resumed").add())
            if rng.random() < 0.1:
                cancelled = asyncio.ensure_future(data.delete("absent"))
                await asyncio.sleep(0)
                cancelled.cancel()
        assert rejections
        assert dict(await data.contents()) == model


def creations(shared: kit.Shared, name: str) -> list[Callable[[], Awaitable[Any]]]:
    async def lock() -> None:
        async with shared.lock(name):
            pass

    return [
        lambda: shared.dict(name).set("key", 1),
        lambda: shared.set(name).add(1),
        lambda: shared.counter(name).add(),
        lambda: shared.queue(name).put(1),
        lambda: shared.queue(name).take(),
        lambda: shared.limiter(name, rate=1).allows(),
        lambda: shared.timers.every(name, 1000, queue="queue"),
        lambda: shared.timers.every("timer", 1000, queue=name),
        lambda: shared.dict("dict").set(name * 16, 1),
        lambda: shared.set("set").add(name * 64),
        lock,
    ]


async def test_new_names_and_keys_have_length_limits(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        for create in creations(shared, "n" * 1024):
            await create()
        for create in creations(shared, "n" * 1025):
            with pytest.raises(Refused, match="the limit is") as caught:
                await create()
            assert caught.value.code == "too_long"


def test_long_names_from_library_format_1_stay_usable() -> None:
    dicts, name, key = SharedState().dicts, "n" * 100_000, "k" * 20_000
    dicts.raft._format = 1
    dicts.write(name, {key: b"old"}, {}, {})
    dicts.raft._format = 2
    dicts.write(name, {key: b"new", "other": b""}, {}, {"other": 1.0})
    assert dicts.data(name, key) == b"new"
    many = [str(number) for number in range(5000)]
    with pytest.raises(Refused, match="split the call"):
        dicts.write(name, dict.fromkeys(many, b""), {}, dict.fromkeys(many, 1.0))
    dicts.write(name, {key: None, "other": None}, {}, {})
    assert dicts.names() == []


async def test_every_node_logs_each_change_of_a_prefix_quota_once(
    raft_cluster: RaftClusters, caplog: pytest.LogCaptureFixture
) -> None:
    def audited(node_id: int) -> list[str]:
        start = f"node {node_id}: audit: the quota of the prefix 'shop' was "
        return [text.removeprefix(start).partition(" at index")[0] for text in caplog.messages if start in text]

    caplog.set_level(logging.INFO, "raftify")
    cluster = await raft_cluster(SharedState, nodes=2, shutdown_snapshot_timeout=0)
    await kit.on(cluster[1].raft).within(None).set_prefix_quota("shop", "1MB")
    await until(lambda: audited(1) == audited(2) == ["set to 1,000,000 bytes"])
    await cluster[2].restart()
    await cluster.settle()
    await kit.on(cluster[1].raft).within(None).set_prefix_quota("shop", None)
    await until(lambda: "removed" in audited(1) and "removed" in audited(2))
    assert audited(1) == audited(2) == ["set to 1,000,000 bytes", "removed"]
