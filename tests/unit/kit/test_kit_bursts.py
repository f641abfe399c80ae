"""A burst of small commands keeps the state within the headroom, although each of their items may store a long name."""

import random
from typing import Any

import pytest

from raftify_ffi._capacity.plan import MemoryPlan, NodePlan
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._queues.messages import New, Taker
from support.kit.bursts import HOUR, MIB, NAME, Cluster
from support.kit.bursts import cluster as cluster
from support.kit.random_commands import OrdinaryUse
from support.replicated.replica import Replica


async def test_a_failed_job_keeps_the_start_of_its_reason_without_spare_memory(cluster: Cluster) -> None:
    queue = cluster.shared.queue("q")
    await queue.put(bytes(MIB), attempts=1)
    await queue.put(bytes(MIB))
    await cluster.raft.set_state_quota(MIB)
    cluster.machine.use_plan(NodePlan(MemoryPlan(16 * MIB)))
    assert await (await queue.take()).fail("r" * 500) and await (await queue.take()).dead_letter("r" * 500)
    assert [one.reason for one in cluster.raft.store.queues.dead_letters("q")] == ["r" * 50] * 2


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
