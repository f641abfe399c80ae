"""The kit at the state quota, and its length limits, on real nodes."""

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable

import pytest

from raftify_ffi import QuotaExceeded, Refused, kit
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.harness import LoopCluster
from support.polling import TIMEOUT, until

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
                shared.within(TIMEOUT).lock("other").__aenter__(),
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


async def disturb(cluster: LoopCluster[SharedState], rng: random.Random) -> None:
    node = rng.choice(cluster.nodes)
    if rng.random() < 0.6:
        await node.raft.snapshot()
    await (cluster.restart_all() if rng.random() < 0.3 else node.restart())


@pytest.mark.parametrize("seed", range(SEEDS))
async def test_the_state_matches_a_model_and_stays_near_the_quota(raft_cluster: RaftClusters, seed: int) -> None:
    rng = random.Random(seed)
    cluster = await raft_cluster(SharedState, nodes=3, state_quota=QUOTA)
    model: dict[str, bytes] = {}
    rejections = 0
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(TIMEOUT)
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
