"""The size of a class's state, the marks for freeing space, and the default quota."""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from raftify_ffi import QuotaExceeded, Replicated, command
from raftify_ffi._model.quota import cgroup_limits, default_quota
from raftify_ffi._replicated.replicated import versions_of
from raftify_ffi._replicated.size_walk import walk
from raftify_ffi._replicated.state_size import StateSize
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters


@dataclass
class Account:
    owner: str
    history: list[float]


class Holder(Replicated):
    """Holds any value. It never runs on a node, so the field needs no supported type."""


class Cache(Replicated):
    items: dict[str, bytes]

    def __init__(self) -> None:
        self.items = {}

    @command(frees_space=lambda self, key, *, size: size < len(self.items.get(key, b"")))
    def allocate(self, key: str, *, size: int) -> None:
        self.items[key] = bytes(size)

    @command(frees_space=True)
    def clear(self) -> None:
        self.items.clear()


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
    assert 0.75 < sum(walk(state)) / allocated < 1.6


def test_a_walk_continues_while_the_state_changes() -> None:
    state: Any = Holder()
    state.value = {number: bytes(100 + number % 2) for number in range(5000)}
    before, size = sum(walk(state)), 0
    for step, found in enumerate(walk(state)):
        size += found
        state.value[-1 - step] = b""
    assert step > 5 and size == before


def test_growth_from_small_commands_is_not_expected_of_large_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    state = Cache()
    size = StateSize(lambda: state)
    size.advance(60)
    state.items["small command"] = bytes(1000)
    size.written += 100
    size.advance(60)
    monkeypatch.setattr(size, "advance", lambda *_: 0.0)  # like a large state, whose walk takes long
    state.items["large command"] = bytes(100_000)
    size.written += 100_000
    assert 100_000 < size.estimate() < 110_000


def test_marks_do_not_change_the_version_hash() -> None:
    def digest(frees_space: bool) -> bytes:
        class Marked(Replicated):
            @command(frees_space=frees_space)
            def clear(self) -> None: ...

        return versions_of(Marked)[1].digest

    assert digest(True) == digest(False)


async def test_a_class_only_warns_until_a_quota_is_set(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Cache, nodes=1)
    raft = cluster.leader.raft
    await raft.call(Cache.allocate, "first", size=100_000)
    assert raft.status.quota is not None
    assert (raft.status.quota.limit, raft.status.quota.enforced) == (default_quota(), False)
    await raft.set_state_quota(2_000_000)
    with pytest.raises(QuotaExceeded):
        for number in range(2000):
            await raft.call(Cache.allocate, str(number), size=100_000)
    await raft.set_state_quota(1_000_000)
    await raft.call(Cache.allocate, "first", size=1)
    with pytest.raises(QuotaExceeded):
        await raft.call(Cache.allocate, "first", size=2)
    await raft.call(Cache.clear)


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/a/b\n", {"a/b/memory.max": "max\n", "a/memory.max": "700\n"}, [700]),
        ("0::/host/only\n", {"memory.max": "900\n", "memory.high": "800\n"}, [900, 800]),
        ("5:cpu:/x\n4:memory:/a\n0::/\n", {"memory/a/memory.limit_in_bytes": "600\n"}, [600]),
        ("0::/\n", {}, []),
    ],
)
def test_cgroup_limits(tmp_path: Path, groups: str, files: dict[str, str], expected: list[int]) -> None:
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{one}": files[one] for one in files}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(cgroup_limits(tmp_path)) == expected
