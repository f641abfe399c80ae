"""The kit's parts count their own size."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from typing import Any

import pytest
from machines import Replica

from raftify_ffi import command
from raftify_ffi._replicated.counted_size import size_reader
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._queues.messages import New, Taker
from raftify_ffi.kit._queues.schedule import Times
from raftify_ffi.kit._queues.zones import Zone

COUNT = 100
HOURLY = Times((0,), tuple(range(24)), tuple(range(1, 32)), tuple(range(1, 13)), tuple(range(7)), False)


def take_job(state: SharedState, name: Callable[[], str], data: bytes) -> None:
    state.queues.put(name(), data)
    state.queues.take(name(), name(), 60.0)


def set_cron(state: SharedState, name: Callable[[], str], data: bytes) -> None:
    zone = Zone(name()[:20], 0, tuple((10**9 + day * 10**6, 3600 * (day % 2)) for day in range(20)))
    state.queues.schedule_timer(name(), HOURLY, "a:queue", data, zone=zone)


#: Each adds one item. `name` returns a new copy of the item's name, as decoding a command does.
ITEMS: dict[str, Callable[[SharedState, Callable[[], str], bytes], object]] = {
    "lock": lambda state, name, data: state.leases.claim(f"lock/{name()}", name(), 60.0, value=data.decode()),
    "waiter": lambda state, name, data: state.leases.claim("lock/a:busy", name(), 60.0),
    "job": lambda state, name, data: state.queues.put("a:queue", data),
    "delayed job": lambda state, name, data: state.queues.put_jobs("a:queue", [(New(data, 0, 60.0, 5), 90.0, None)]),
    "queue": lambda state, name, data: state.queues.put(name(), data),
    "taken job": take_job,
    "worker": lambda state, name, data: state.queues.take_from_queues(["a:queue"], Taker(name(), 60.0, 60.0)),
    "timer": lambda state, name, data: state.queues.every(name(), 60.0, "a:queue", data),
    "cron timer": set_cron,
    "limit": lambda state, name, data: state.limits.reserve_permits(name(), 1e-6, 1, [(1, None)] * 2),
    "message": lambda state, name, data: state._channels.publish_messages([(name(), data)]),
}
PARTS = ("leases", "queues", "limits", "_channels")


class Filled(SharedState):
    @command
    def fill(self, item: str, length: int) -> None:
        for number in range(COUNT):
            ITEMS[item](self, lambda: f"a:{number}".ljust(min(length, 900)), b"x" * length)  # noqa: B023


def exact_size(state: Any) -> int:
    readers = [(size_reader(part), part) for part in map(vars(state).get, PARTS)]
    return sum(read(part) for read, part in readers)


@pytest.mark.parametrize("length", [20, 3000])
@pytest.mark.parametrize(("item", "format"), [*((item, 3) for item in ITEMS), ("job", 1), ("taken job", 1)])
async def test_the_size_is_close_to_the_memory_and_survives_a_restart(item: str, format: int, length: int) -> None:
    replica = Replica(Filled, format=format)
    ITEMS[item](SharedState(), lambda: "warm up", b"")
    tracemalloc.start()
    try:
        replica.call(Filled.fill, item, length)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    size = exact_size(replica.state)
    assert 0.65 < size / allocated < 3.5
    assert replica.state._usage("b:") == 0
    usage = replica.state._usage("a:")
    assert usage == 0 if item == "message" else 0.25 * size < usage <= size
    await replica.restart()
    assert (exact_size(replica.state), replica.state._usage("a:")) == (size, usage)
