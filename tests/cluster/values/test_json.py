"""`Json` in fields, arguments and results."""

import asyncio
import json
import random
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec import msgpack

from raftify_ffi import InvalidArgument, Json, Refused, Replicated, SnapshotFailed, Table, command, query
from raftify_ffi._classes.size.size_walk import SizeWalk
from support.harness import one_node
from support.running.cli_runner import raftify_cli


def nested(depth, value=1):
    for level in range(depth):
        value = [value] if level % 2 else {"k": value}
    return value


LARGE = list(range(10_000))
#: What a command may store by mistake. A snapshot takes the large values apart.
MISTAKES = [(1, 2), {1: 2}, b"x", {3}, 1 << 70, nested(101), nested(100, LARGE), [*LARGE, (1,)], {1: LARGE}]


@dataclass
class Box:
    value: Json | None
    weight: float = 0


class Documents(Replicated):
    last: Json = None
    plain: dict[str, Json]
    boxes: dict[str, Box]
    table: Table[str, Json]

    def __init__(self):
        self.plain, self.boxes, self.table = {}, {}, Table()

    @command
    def put(self, key: str, value: Json) -> Json:
        self.last = self.plain[key] = self.table[key] = value
        self.boxes[key] = Box(value)
        return value

    @command
    def wrap(self, depth: int) -> None:
        self.last = nested(depth, self.last)

    @command
    def store_mistake(self, number: int) -> None:
        self.last = MISTAKES[number]

    @query
    def get(self, key: str) -> list[Json]:
        return [self.plain[key], self.boxes[key].value, self.table[key], self.last]


def any_json(rng, depth=4):
    if depth and rng.random() < 0.6:
        items = [any_json(rng, depth - 1) for _ in range(rng.randrange(4))]
        return rng.choice([items, {f"k{rng.randrange(9)}": item for item in items}])
    if rng.random() < 0.03:
        return rng.choice([LARGE, "é" * 300_000, {str(number): [number] for number in range(3000)}])
    return rng.choice([None, True, False, 0, 1, 1.0, -0.0, float("nan"), -(1 << 63), (1 << 64) - 1, "", "12", "ü"])


@pytest.mark.parametrize("seed", range(2))
async def test_values_survive_replays_and_snapshots_unchanged(tmp_path, seed):
    rng, model = random.Random(seed), {}
    for _ in range(4):
        async with one_node(tmp_path, Documents(), shutdown_snapshot_timeout=0) as raft:
            for key, value in model.items():
                assert json.dumps(await raft.call(Documents.get, key)) == json.dumps([value] * 3 + [model["last"]])
            for key in (*rng.choices("abcd", k=3), "last"):
                model[key] = any_json(rng)
                assert json.dumps(await raft.call(Documents.put, key, model[key])) == json.dumps(model[key])
                if rng.random() < 0.3:
                    await raft.snapshot()


@pytest.mark.parametrize("innermost", [[1], LARGE], ids=["small", "large"])
async def test_the_deepest_value_is_restored_compared_and_counted(tmp_path, innermost):
    async with one_node(tmp_path, Documents()) as raft:
        await raft.call(Documents.put, "a", nested(63, innermost))
        await raft.call(Documents.wrap, 36)
        await raft.snapshot()
    async with one_node(tmp_path, Documents()) as raft:
        assert (await raft.call(Documents.get, "a"))[-1] == nested(36, nested(63, innermost))
        assert not (await raft.verify()).last.skipped
    state = Documents()
    state.last = nested(100, "x" * 1_000_000)
    list((walk := SizeWalk(state)).steps)
    assert walk.size > 1_000_000


async def test_other_values_are_rejected_by_the_caller_the_node_and_snapshots(tmp_path):
    async with one_node(tmp_path, Documents()) as raft:
        for wrong in ([b"x"], {1: 2}, datetime.now(UTC), nested(65)):
            with pytest.raises(InvalidArgument, match=r"Json cannot hold|must be strings|more than 64 levels"):
                await raft.call(Documents.put, "a", wrong)
            with pytest.raises(Refused, match=r"Json cannot hold|must be strings|more than 64 levels"):
                await raft.propose(msgpack.encode(["Documents", 1, "put", {"key": "a", "value": wrong}]))
        for number in range(len(MISTAKES)):
            await raft.call(Documents.store_mistake, number)
            with pytest.raises(SnapshotFailed, match=r"Documents\.last holds"):
                await raft.snapshot()
        for text, value in (('{"a": [1]}', {"a": [1]}), ("blue", "blue")):
            done = await asyncio.to_thread(raftify_cli, tmp_path, "call", raft.addr, "put", "a", text)
            assert raft.store.last == value, done.stderr
        assert (await asyncio.to_thread(raftify_cli, tmp_path, "call", raft.addr, "put", "a", '{"a":')).returncode == 2
        await raft.snapshot()


@pytest.mark.parametrize(
    ("annotation", "advice"),
    [
        (Any, "use raftify_ffi.Json"),
        (dict, "use raftify_ffi.Json"),
        (set[Json], "use str"),
    ],
)
def test_the_error_for_an_unsupported_type_shows_what_to_use(annotation, advice):
    with pytest.raises(TypeError, match=advice):
        type("State", (Replicated,), {"__annotations__": {"value": annotation}})
