"""Items that programs divide among themselves (docs/kit/locks.md)."""

import asyncio
import os
import socket
from collections import Counter

import pytest

from raftify_ffi import InvalidArgument, kit
from raftify_ffi.kit import Leases, SharedState
from raftify_ffi.kit._leases.partition import divided
from raftify_ffi.testing import RaftClusters
from support.plugins.leader_failures import Failure

ITEMS = [f"shard {number}" for number in range(7)]


class Program:
    """A program that takes care of some of the items."""

    def __init__(self, addrs: dict[int, str], working: Counter[str]) -> None:
        self.items: set[str] = set()
        self.tokens: list[int] = []
        #: The number of programs that work on each item.
        self._working = working
        self.task = asyncio.create_task(self._run(addrs))

    async def _run(self, addrs: dict[int, str]) -> None:
        async with kit.connect(*addrs.values()) as shared:
            await shared.partition("shards", ITEMS, ttl=5).run(self._work)

    async def _work(self, item: str, token: int) -> None:
        self.items.add(item)
        self.tokens.append(token)
        self._working[item] += 1
        assert self._working[item] == 1
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)  # the next one begins after this
            self._working[item] -= 1
            self.items.discard(item)


async def shared_by(*programs: Program) -> None:
    """Returns when all items are taken care of, as evenly as possible."""
    while sorted(item for program in programs for item in program.items) != ITEMS or (
        max(len(program.items) for program in programs) - min(len(program.items) for program in programs) > 1
    ):
        for program in programs:
            assert not program.task.done(), program.task
        await asyncio.sleep(0.01)


async def test_each_item_has_one_program_while_programs_come_and_go(
    raft_cluster: RaftClusters, failure: Failure
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    working = Counter[str]()
    one = Program(cluster.addrs, working)
    await shared_by(one)
    two, three = (Program(cluster.addrs, working) for _ in range(2))
    await shared_by(one, two, three)
    values = await cluster.at("leases").call(Leases.members, "partition/shards")
    assert [value.split()[0] for value in values] == [f"{socket.gethostname()}:{os.getpid()}"] * 3
    one.task.cancel()
    await asyncio.wait([one.task])
    assert one.task.cancelled() and not one.items
    await failure.fail(cluster.leader)
    await shared_by(two, three)
    assert max(two.tokens + three.tokens) > max(one.tokens)
    for program in (two, three):
        program.task.cancel()
    await asyncio.wait([two.task, three.task])
    assert not +working


async def test_an_item_is_worked_on_again_and_an_error_ends_the_call(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    calls = Counter[str]()

    async def work(item: str, token: int) -> None:
        calls[item] += 1
        if calls[item] == 3:
            raise LookupError(item)

    async with kit.on(cluster[1].raft) as shared:
        with pytest.raises(LookupError):
            await shared.partition("shards", ["a", "b"]).run(work)
        assert set(calls) == {"a", "b"}
        for wrong in (("a/b", ["c"]), ("a", "bc"), ("a", [5])):
            with pytest.raises(InvalidArgument):
                shared.partition(*wrong)  # type: ignore[arg-type]


def test_items_are_divided_evenly_and_most_of_them_stay() -> None:
    members = [f"member {number}" for number in range(5)]
    items = [f"item {number}" for number in range(1000)]
    for there in range(1, 6):
        assert set(Counter(divided(items, members[:there]).values()).values()) <= {1000 // there, 1000 // there + 1}
    before, after = divided(items, members), divided(items, members[:4])
    moved = sum(before[item] != after[item] for item in items)
    assert moved < 400
    assert divided(items, []) == {} and set(divided(["a"], members).values()) < set(members)
