"""The size of a class's state, the marks for freeing space, and the default quota."""

import asyncio
import tracemalloc
import weakref
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

from raftify_ffi import QuotaExceeded, Replicated, command
from raftify_ffi._capacity.host import node_memory
from raftify_ffi._capacity.plan import MemoryPlan
from raftify_ffi._classes.definition.hashes import hash_of
from raftify_ffi._classes.definition.replicated import signature_of, versions_of
from raftify_ffi._classes.size import estimate
from raftify_ffi._classes.size.estimate import COMMAND_OVERHEAD_BYTES, StateSize
from raftify_ffi._classes.size.size_walk import SizeWalk
from raftify_ffi._model.store import Applied
from raftify_ffi._model.store_interface import Batch
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters
from support.replicated.replica import Replica
from support.replicated.state_size import Cache, size_of


@dataclass
class Account:
    owner: str
    history: list[float]


class Holder(Replicated):
    """Holds any value. It never runs on a node, so the field needs no supported type."""


class Blob(msgspec.Struct, gc=False):
    data: bytes


def kit_state() -> SharedState:
    state = SharedState()
    state.sets.add("set", [b"member %d" % number for number in range(3000)])
    for number in range(3000):
        state.queues.put("queue", b"job %d" % number)
    return state


SHAPES: dict[str, Callable[[], object]] = {
    "small values": lambda: {f"key {number}": number * 1000 for number in range(5000)},
    "few large values": lambda: {number: bytes(10**6 if number % 2000 == 7 else 10) for number in range(5000)},
    "nested": lambda: {str(outer): {str(inner): [inner / 3] for inner in range(200)} for outer in range(20)},
    "records": lambda: [Account(f"owner {number}", [number / 3, number / 7]) for number in range(3000)],
    "shared value": lambda: [bytes(500_000)] * 5000,
    "untracked structs": lambda: [Blob(bytes(1000 + number)) for number in range(100)],
    "wide strings": lambda: {f"{number:😀>30}" for number in range(5000)},
    "kit": kit_state,
}


@pytest.mark.parametrize("shape", SHAPES)
def test_the_size_is_close_to_the_allocated_memory(shape: str) -> None:
    state: Any = Holder()
    SharedState()
    tracemalloc.start()
    try:
        state.value = SHAPES[shape]()
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0.75 < size_of(state) / allocated < 1.6


def test_a_walk_continues_while_the_state_changes() -> None:
    state: Any = Holder()
    state.value = {number: bytes(100 + number % 2) for number in range(20_000)}
    before, walk = size_of(state), SizeWalk(state)
    added = 0
    for _ in walk.steps:
        if not walk.is_copying:
            added += 1
            state.value[-added] = b""
    assert added > 5 and (walk.size, walk.added_items) == (before, added)


def test_a_walk_of_a_value_that_contains_itself_ends() -> None:
    state: Any = Holder()
    state.value = []
    state.value += [state.value, {"again": state.value}] * 3000
    assert size_of(state) < 100_000


@pytest.mark.parametrize("kind", [dict.fromkeys, set, list, deque])
@pytest.mark.parametrize("changes_at", [(0,), (0, 1), (0, 2, 3), (5, 12)])
def test_a_walk_measures_a_container_whose_items_are_replaced(kind: Any, changes_at: tuple[int, ...]) -> None:
    def numbers(start: int, count: int) -> Any:
        return kind([b"%30d" % number for number in range(start, start + count)])

    state: Any = Holder()
    state.value = container = numbers(0, 50_000)
    walk = SizeWalk(state)
    for step, _ in enumerate(walk.steps):
        if step in changes_at:
            kept = kind(list(container)[:20_000])
            container.clear()
            for items in (kept, numbers(50_000 * (step + 1), 30_001 + step)):
                container.extend(items) if kind in (list, deque) else container.update(items)
    assert 0.99 < walk.size / size_of(state) < 1.01


def test_a_walk_keeps_no_overwritten_value_in_memory() -> None:
    class Value: ...

    state: Any = Holder()
    state.value = {number: Value() for number in range(10_000)}
    last, walk = weakref.ref(state.value[9999]), SizeWalk(state)
    next(walk.steps)
    state.value[-1] = None
    next(walk.steps), next(walk.steps)
    state.value[9999] = None
    assert last() is None


async def test_commands_wait_for_a_copy_while_the_event_loop_runs() -> None:
    replica = Replica(Cache)
    machine = replica.machine
    replica.state.items.update((str(number), b"") for number in range(100_000))
    machine.size.advance(0)
    replica.state.items["new"] = b""
    machine.size.advance(0)
    assert machine.size.is_copying
    entry = machine.interface.beginning("clear") + signature_of(Cache.clear).write((), {})
    waiting: Any = machine.begin_batch(Batch.of((entry, Applied(2, 1, 2.0))))
    beginning, iterations = asyncio.ensure_future(waiting), 0
    while not beginning.done():
        iterations += 1
        await asyncio.sleep(0)
    assert iterations > 4 and not machine.size.is_copying
    beginning.result()(entry)
    assert replica.state.items == {}


@pytest.mark.parametrize(
    ("is_enforced", "fullness", "commands_per_s", "least", "most"),
    [
        (False, 0.01, 20_000, 0.0005, 0.002),
        (False, 0.99, 20_000, 0.0005, 0.002),
        (False, 2.0, 20_000, 0.0005, 0.002),
        (False, 0.01, 200, 0.005, 0.015),
        (True, 0.99, 20_000, 0.02, 1.0),
    ],
)
def test_walks_of_a_stable_state_take_a_small_share_of_the_time_unless_the_quota_is_enforced(
    is_enforced: bool, fullness: float, commands_per_s: int, least: float, most: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    now, walked_s, index = 0.0, 0.0, 0

    class TimedWalk(SizeWalk):
        def _column(self, values: list[Any], depth: int) -> Any:
            nonlocal now, walked_s
            now, walked_s = now + len(values) * 1e-7, walked_s + len(values) * 1e-7
            return super()._column(values, depth)

    monkeypatch.setattr(estimate, "monotonic", lambda: now)
    monkeypatch.setattr(estimate, "SizeWalk", TimedWalk)
    state = Cache()
    state.items = {str(number): b"" for number in range(10_000)}
    size = StateSize(lambda: state, lambda: index)
    for _ in range(2):
        size.written += 100
        size.advance(60)
    size.set_limit(int(size_of(state) / fullness), is_enforced)
    now = walked_s = 0.0
    while now < (0.5 if is_enforced else 10):
        now, index = now + 0.005, index + commands_per_s // 200
        size.written += commands_per_s // 2
        size.estimate()
    assert least < walked_s / now < most


@pytest.mark.parametrize(("key_count", "length"), [(10**6, 100), (2000, 5000)], ids=["new keys", "longer values"])
def test_the_estimate_follows_a_changed_workload_before_the_next_walk(
    key_count: int, length: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    state, index = Cache(), 0
    size = StateSize(lambda: state, lambda: index)

    def write(key_count: int, length: int) -> None:
        nonlocal index
        for number in range(5000 if key_count > 2000 else 2000):
            state.items[f"key {number % key_count}"] = bytes(length)
            index += 1
            size.written += length + 30 + COMMAND_OVERHEAD_BYTES

    for _ in range(3):
        write(2000, 100)
        size.advance(60)
    monkeypatch.setattr(size, "advance", lambda *_: 0.0)  # like a large state, whose walk takes long
    write(key_count, length)
    assert 0.8 < size.estimate() / size_of(state) < 1.2


def test_growth_from_small_commands_is_not_expected_of_large_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Cache()
    size = StateSize(lambda: state, lambda: 0)
    size.advance(60)
    state.items["small command"] = bytes(1000)
    size.written += 100
    size.advance(60)
    monkeypatch.setattr(size, "advance", lambda *_: 0.0)  # like a large state, whose walk takes long
    state.items["large command"] = bytes(100_000)
    size.written += 100_000
    assert 100_000 < size.estimate() < 110_000


def test_an_expected_size_just_above_the_quota_does_not_reject_commands(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Cache()
    state.items["large"] = bytes(900_000)
    size = StateSize(lambda: state, lambda: 0)
    size.advance(60)
    size.set_limit(1_000_000, True)
    monkeypatch.setattr(size, "advance", lambda *_: 0.0)  # like a large state, whose walk takes long
    size.written += 110_000
    assert size.estimate() == 999_999
    size.written += 20_000
    assert size.estimate() > 1_000_000


@pytest.mark.parametrize("is_enforced", [True, False])
def test_growth_during_a_walk_is_not_counted_twice_near_the_quota(
    is_enforced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(estimate, "monotonic", lambda: 0.0)
    state = Cache()
    size = StateSize(lambda: state, lambda: 0)
    size.advance(60)
    size.set_limit(1_000_000, is_enforced)
    size._walk, size._started_at = SizeWalk(state), size.written  # it has begun, and has not reached the items
    state.items["large"] = bytes(600_000)
    size.written += 600_000
    assert 600_000 < size.estimate() < 610_000


class Bank(Replicated):
    accounts: dict[str, Account]

    def __init__(self) -> None:
        self.accounts = {}

    @command
    def open(self, count: int) -> None:
        for number in range(len(self.accounts), len(self.accounts) + count):
            self.accounts[f"account-{number}"] = Account(f"owner-{number}", [number + 0.5] * 20)


def test_the_estimate_follows_a_bulk_load_that_outruns_the_walks(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = Replica(Bank)
    size = replica.machine.size
    size.set_limit(1 << 30, True)
    size.advance(60)
    monkeypatch.setattr(estimate, "_SLICE_S", 0)
    monkeypatch.setattr(estimate, "_MAX_SLICE_S", 0)
    replica.call(Bank.open, 1000)
    for _ in range(3):
        size.estimate()
    monkeypatch.setattr(size, "advance", lambda *_: 0.0)
    replica.call(Bank.open, 20_000)
    assert 0.8 < size.estimate() / size_of(replica.state) < 1.25


def test_marks_do_not_change_the_version_hash() -> None:
    def digest(frees_space: bool) -> bytes:
        class Marked(Replicated):
            @command(frees_space=frees_space)
            def clear(self) -> None: ...

        return hash_of(versions_of(Marked)[1])

    assert digest(True) == digest(False)


async def test_a_class_only_warns_until_a_quota_is_set(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Cache, nodes=1)
    raft = cluster.leader.raft
    await raft.call(Cache.allocate, "first", size=100_000)
    assert raft.status.quota is not None
    assert (raft.status.quota.limit, raft.status.quota.enforced) == (MemoryPlan(node_memory(1)).state_quota, False)
    await raft.set_state_quota(2_000_000)
    with pytest.raises(QuotaExceeded):
        for number in range(2000):
            await raft.call(Cache.allocate, str(number), size=100_000)
    await raft.set_state_quota(1_000_000)
    await raft.call(Cache.allocate, "first", size=1)
    with pytest.raises(QuotaExceeded):
        await raft.call(Cache.allocate, "first", size=2)
    await raft.call(Cache.clear)
