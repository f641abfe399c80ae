"""Batched queries and commands stay linearizable through cancellations, snapshots, restarts and changes of leader."""

import asyncio
import random
import time
from contextlib import nullcontext, suppress

import pytest

from raftify_ffi import RaftError, Replicated, command, query
from support.harness import LoopCluster


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

    @query
    def get(self, tag: int, is_slow: bool) -> tuple[int, int, int]:
        before = self.value
        if is_slow:
            time.sleep(0.01)
        return tag, before, self.value


class Model:
    """Knows the bounds of a counter that only grows."""

    def __init__(self, choices):
        self.choices = choices
        self.sent = 0
        self.seen = 0
        self.results = set()

    async def add(self, raft):
        lowest = self.seen + 1
        self.sent += 1
        value = await raft.call(Counter.add)
        assert value not in self.results
        self.results.add(value)
        self.check(lowest, value)

    async def get(self, raft):
        lowest = self.seen
        tag = self.choices.randrange(self.choices.choice([3, 1_000_000]))
        calls = self.choices.choice([raft, raft.within(100), raft.within(None)])
        answered, before, after = await calls.call(Counter.get, tag, self.choices.random() < 0.01)
        assert (answered, before) == (tag, after)
        self.check(lowest, after)

    def check(self, lowest, value):
        assert lowest <= value <= self.sent
        self.seen = max(self.seen, value)

    async def calls(self, rafts, stopping):
        """Calls the nodes in turn. Only the one that is stopping may fail."""
        for raft in rafts:
            with suppress(RaftError) if raft is stopping else nullcontext():
                await self.choices.choice([self.add, self.get])(raft)


@pytest.mark.parametrize("seed", range(2))
async def test_batched_calls_are_linearizable(tmp_path, seed):
    choices = random.Random(seed)
    model = Model(choices)
    async with LoopCluster(Counter, tmp_path) as cluster:
        for _ in range(6):
            node = choices.choice(cluster.nodes)
            step = choices.choice(["snapshot", "transfer", "stop", "kill"])
            stopping = node.raft if step in ("stop", "kill") else None
            rafts = [one.raft for one in cluster.nodes]
            first = choices.choice(rafts)
            tasks = [
                asyncio.create_task(model.calls([first, *choices.choices(rafts, k=3)], stopping))
                for _ in range(choices.choice([1, 20, 400]))
            ]
            for task in choices.sample(tasks, len(tasks) // 10):
                await asyncio.sleep(0)
                task.cancel()

            if step == "snapshot":
                await node.raft.snapshot()
            elif step == "transfer":
                await cluster.transfer()
            else:
                await getattr(node, step)()
                await node.start()

            await asyncio.wait(tasks)
            for task in tasks:
                if not task.cancelled():
                    task.result()

        await model.add(cluster.leader.raft)
        for node in cluster.nodes:
            await model.get(node.raft)
