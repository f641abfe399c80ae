"""A burst of small commands keeps the state within the headroom, although each of their items may store a long name."""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

import pytest

from raftify_ffi import QuotaExceeded
from raftify_ffi.kit import Dicts, Queues
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.kit._queues.messages import New, Put, Taker
from support.kit.bursts import HOUR, MIB, NAME, QUOTA, Call, Cluster
from support.kit.bursts import cluster as cluster
from support.polling import until

KEYS = [str(number) for number in range(100)]


def write_with_ttls(part: PartProxy, number: int) -> Awaitable[object]:
    return part.call(Dicts.write, f"{NAME}{number}", dict.fromkeys(KEYS, b"\1"), {}, dict.fromkeys(KEYS, HOUR))


async def test_keys_with_ttls(cluster: Cluster) -> None:
    await cluster.fill(room=4 * MIB)
    assert await cluster.burst(cluster.dicts, write_with_ttls, 60) >= 8
    await until(lambda: not cluster.raft.store.dicts.items.fresh)
    assert cluster.size <= QUOTA


@pytest.mark.parametrize(
    "call",
    [
        lambda part, _: part.call(Queues.put_all, NAME, [New(b"", delay=HOUR)] * 100),
        pytest.param(
            lambda part, _: part.call(Queues.put_jobs, NAME, [Put(New(b"", delay=HOUR), HOUR)] * 50),
            marks=pytest.mark.deep,
        ),
        pytest.param(
            lambda part, n: part.call(Queues.take_all, NAME, [Taker(f"{n}/{key}", HOUR, HOUR) for key in KEYS[:30]]),
            marks=pytest.mark.deep,
        ),
        pytest.param(
            lambda part, n: part.call(Queues.take_from_queues, KEYS, Taker(f"{NAME}{n}", HOUR, HOUR)),
            marks=pytest.mark.deep,
        ),
    ],
    ids=["delays", "delays and TTLs", "waiting workers", "workers in many queues"],
)
async def test_jobs_and_workers(cluster: Cluster, call: Call) -> None:
    await cluster.fill(room=4 * MIB)
    assert await cluster.burst(cluster.queues, call, 60) >= 3


@pytest.mark.parametrize("name", [NAME, pytest.param("q", marks=pytest.mark.deep)], ids=["long", "short"])
async def test_workers_drain_a_full_queue_in_turns(cluster: Cluster, name: str) -> None:
    count = 1200 if name is NAME else 20_000
    await cluster.queues.call(Queues.put_all, name, [New(b"\1")] * count)
    await cluster.fill(room=0 if name is NAME else MIB)
    held: list[Any] = []

    async def take(part: PartProxy, number: int) -> None:
        held.extend((await part.call(Queues.take_from_queues, [name], Taker(str(number), HOUR), 1000)).deliveries)

    assert await cluster.burst(cluster.queues, take, 20) >= 1
    await cluster.queues.call(Queues.done_all, name, [(one.job.number, one.job.token) for one in held])
    assert await cluster.shared.queue(name).take(timeout=0)


async def test_a_worker_outlasts_a_full_quota(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    queue, stop = cluster.shared.queue(NAME), asyncio.Event()
    await cluster.queues.call(Queues.put_all, NAME, [New(b"\1")] * 200)
    await cluster.fill(room=0)
    held = await queue.take_many(200, lease=HOUR)

    async def handle(_: object) -> None:
        stop.set()

    worker = asyncio.ensure_future(queue.work(handle, until=stop))
    await until(lambda: "has reached its quota" in caplog.text and "raftify_cli quota set" in caplog.text)
    assert not stop.is_set()
    await queue.done_many(held)
    await worker


async def test_few_keys_get_their_first_ttl_at_the_quota(cluster: Cluster) -> None:
    values, keys = cluster.shared.dict(NAME), [str(number) for number in range(1200)]
    await values.update(dict.fromkeys(keys, 1))
    await cluster.fill(room=0)
    assert 100 < await cluster.burst(cluster.dicts, lambda _, n: values.touch(keys[n], HOUR), len(keys)) < 800
    assert await values.touch(keys[0], 2 * HOUR) and await values.touch(keys[-1], None)
    await values.set(keys[0], 2, ttl=HOUR)
    with suppress(QuotaExceeded):
        await values.set(keys[-1], 2, ttl=HOUR)
    assert await values.get(keys[-1]) == 1
