"""After a change a node asks itself for those watched answers that may be others now, and for no more of them. No
change is left out."""

import asyncio
import random
from collections import Counter
from typing import Any

import pytest

from raftify_ffi import ApplyError, Replicated, command, kit, query
from raftify_ffi._apply.queries import Queries
from raftify_ffi._model.call_format import name_of_call
from raftify_ffi.kit import Leases, SharedState
from raftify_ffi.kit._counters import Counters
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT, until


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The number of times that the library has asked the stores of this process for each query."""
    counter: Counter[str] = Counter()
    put = Queries.put

    def counted(self: Queries, token: int, data: bytes, *ticket: object, **named: bool) -> None:
        counter[name_of_call(data)] += 1
        put(self, token, data, *ticket, **named)

    monkeypatch.setattr(Queries, "put", counted)
    return counter


class Shop(Replicated):
    """A class of a user around a ready part."""

    visits: Counters
    locks: Leases
    open: bool

    def __init__(self) -> None:
        self.visits, self.locks, self.open = Counters(), Leases(), False

    @command
    def begin(self) -> None:
        """Changes the part behind its back, too."""
        self.open, self.visits = True, Counters()

    @command
    def visit(self, name: str, *, fails: bool = False) -> int:
        number = self.visits.add(name, 1)
        if fails:
            raise ValueError("the door was shut behind the guest")
        return number

    @query
    def seen(self, name: str) -> tuple[bool, int]:
        return self.open, self.visits.value(name)


async def test_a_change_of_one_key_costs_no_query_of_those_who_watch_others(
    raft_cluster: RaftClusters, asked: Counter[str]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    keys, changes = 200, 50
    async with kit.connect(cluster.addrs[1]) as shared, kit.on(cluster[1].raft) as member:
        config = shared.dict("config")
        watches = [config.watch(str(number)) for number in range(keys)]
        assert await asyncio.gather(*map(anext, watches)) == [None] * keys
        steps = [asyncio.ensure_future(anext(watch)) for watch in watches]
        before = 0
        while before != (before := asked["Dicts.data"]) or before < 2 * keys:
            await asyncio.sleep(0.2)
        for number in range(changes):
            await member.dict("config").set(str(number), number)
            await member.counter("visits").add()
            assert await steps[number] == number
        assert not any(step.done() for step in steps[changes:])
        assert asked["Dicts.data"] - before <= 2 * changes
        for step in steps:
            step.cancel()
        await asyncio.gather(*steps, return_exceptions=True)


async def test_a_lock_passes_on_without_a_question_to_all_who_wait(
    raft_cluster: RaftClusters, asked: Counter[str]
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    number = 100
    async with kit.connect(cluster.addrs[1]) as one, kit.connect(cluster.addrs[1]) as other:
        order: list[int] = []

        async def work(place: int) -> None:
            async with (one, other)[place % 2].lock("report", ttl=60):
                order.append(place)

        async with one.lock("report", ttl=60):
            tasks = []
            for place in range(number):
                tasks.append(asyncio.create_task(work(place)))
                while await cluster.read(lambda state: len(state.leases.waiting.items)) <= place:
                    await asyncio.sleep(0.001)
        await asyncio.gather(*tasks)
        assert order == list(range(number))
        # The present state, the beginning of the watch, and the turn.
        assert asked["Leases.token"] <= 5 * number


async def test_a_class_around_a_part_may_change_every_answer(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(Shop, nodes=3)
    raft = cluster.followers[0].raft
    part, whole = raft.at("visits").watch(Counters.value, "ann"), raft.watch(Shop.seen, "ann")
    assert (await anext(part), await anext(whole)) == (0, (False, 0))

    async def both(number: int, is_open: bool) -> None:
        async def one(watch: Any, last: object) -> None:
            async for answer in watch:
                if answer == last:
                    return

        await asyncio.wait_for(asyncio.gather(one(part, number), one(whole, (is_open, number))), TIMEOUT)

    await cluster.call(Shop.visit, "ann")
    await both(1, False)
    await cluster.at("visits").call(Counters.add, "ann", 2)
    await both(3, False)
    with pytest.raises(ApplyError, match="the door was shut"):
        await cluster.call(Shop.visit, "ann", fails=True)
    await both(4, False)
    await cluster.call(Shop.begin)
    await both(0, True)


@pytest.mark.parametrize("seed", [7])
async def test_nobody_who_watches_misses_the_last_change_while_nodes_come_and_go(
    seed: int, raft_cluster: RaftClusters
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3, snapshot_entries=40)
    draw = random.Random(seed)
    last, seen = dict.fromkeys("abcdef", 0), dict.fromkeys("abcdef", -1)

    async def look(shared: kit.Shared, name: str) -> None:
        async for number in shared.counter(name).watch():
            seen[name] = number

    async with kit.connect(*cluster.addrs.values()) as shared:
        looking = [asyncio.create_task(look(shared, name)) for name in last]
        for node_id in (1, 2, 3, 1):
            for _ in range(2):
                for _ in range(60):
                    name = draw.choice([*last])
                    last[name] = await shared.counter(name).add()
                node = cluster[node_id]
                await (node.stop(settle=False) if node.is_running else node.start(settle=False))
        await until(lambda: seen == last)
        assert not any(task.done() for task in looking)
        for task in looking:
            task.cancel()
        await asyncio.gather(*looking, return_exceptions=True)
