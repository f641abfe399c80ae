"""A burst of small commands keeps the state within the headroom, although each of their items may store a long name."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest
from kit_usage import OrdinaryUse
from machines import Replica
from polling import until

from raftify_ffi import QuotaExceeded, kit
from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._model.quota import HEADROOM_FRACTION
from raftify_ffi._replicated.formats import NEWEST_FORMAT
from raftify_ffi.kit import Dicts, Queues, SharedState
from raftify_ffi.kit._common.part import PartProxy
from raftify_ffi.kit._queues.messages import New, Put, Taker
from raftify_ffi.testing import RaftClusters

MIB = 1 << 20
QUOTA = 32 * MIB
NAME = "\N{GRINNING FACE}" * 1000
KEYS = [str(number) for number in range(100)]
HOUR = 3600.0

Call = Callable[[PartProxy, int], Awaitable[object]]


class Cluster:
    """One node whose state has some room left, and whose leader has only seen commands that add nothing."""

    async def start(self, raft_cluster: RaftClusters) -> None:
        self.raft = (await raft_cluster(SharedState, nodes=1, state_quota=QUOTA)).leader.raft
        self.machine = self.raft._machine
        self.shared = kit.on(self.raft).within(120)
        self.dicts, self.queues = self.shared.dict("d")._stored.part, self.shared.queue("q")._calls.part.within(120)

    @property
    def size(self) -> int:
        return self.machine.state_size()

    async def fill(self, room: int) -> None:
        await until(lambda: self.machine.size.is_enforced)
        while (missing := QUOTA - room - self.size) > 0:
            await self.shared.dict("ballast").set(str(missing), bytes(missing // 2 + 5000))
        self.machine.use_plan(NodePlan(MemoryPlan(256 * MIB)))  # the smallest node for this quota
        for _ in range(30):
            await self.shared.counter("none").add(0)

    async def burst(self, part: PartProxy, call: Call, count: int) -> int:
        """Returns how many of the calls were accepted."""
        results = await asyncio.gather(*(call(part, number) for number in range(count)), return_exceptions=True)
        errors = [one for one in results if isinstance(one, BaseException)]
        assert {type(error) for error in errors} == {QuotaExceeded}
        assert self.size <= QUOTA * (1 + HEADROOM_FRACTION)
        return count - len(errors)


@pytest.fixture
async def cluster(raft_cluster: RaftClusters) -> Cluster:
    await (cluster := Cluster()).start(raft_cluster)
    return cluster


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


async def test_a_failed_job_keeps_the_start_of_its_reason_without_spare_memory(cluster: Cluster) -> None:
    queue = cluster.shared.queue("q")
    await queue.put(bytes(MIB), attempts=1)
    await queue.put(bytes(MIB))
    await cluster.raft.set_state_quota(MIB)
    cluster.machine.use_plan(NodePlan(MemoryPlan(16 * MIB)))
    assert await (await queue.take()).fail("r" * 500) and await (await queue.take()).dead_letter("r" * 500)
    assert [one.reason for one in cluster.raft.store.queues.dead_letters("q")] == ["r" * 50] * 2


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


@pytest.mark.parametrize(("format", "is_whole"), [(3, True), (4, False)])
def test_a_batch_of_jobs_with_long_names_ends_early_from_format_4(format: int, is_whole: bool) -> None:
    use = OrdinaryUse(Replica(SharedState, format=format), random.Random(0))
    for name in (NAME, "q" * 200):
        use.call("queues", "put_all", name, [New(b"")] * 300)
        use.call("queues", "take_from_queues", [name], Taker(name[:1], HOUR), 300, False, False)
    queues = use.replica.state.queues
    assert (queues.counts(NAME).taken == 300, queues.counts("q" * 200).taken) == (is_whole, 300)


@pytest.mark.parametrize(
    ("part", "call"),
    [
        ("dicts", ("write", NAME, {"k": b""}, {}, {"k": HOUR})),
        ("dicts", ("write", "d", {"\0" * 9000: b""}, {}, {"\0" * 9000: HOUR})),
        ("queues", ("take", NAME, "w", HOUR, HOUR)),
    ],
    ids=["name", "key", "alarm"],
)
def test_a_timeout_counts_in_full_before_it_starts(part: str, call: tuple[Any, ...]) -> None:
    use = OrdinaryUse(Replica(SharedState, format=NEWEST_FORMAT), random.Random(0))
    machine = use.replica.machine
    use.call(part, *call)
    before = machine.state_size()
    use.call(part, "pass_time", 1, 0.0, machine.index)
    assert 0.8 < machine.state_size() / before < 1.05
