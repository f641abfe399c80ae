"""Watches, feeds and subscriptions on real nodes whose states a repair replaces."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from msgspec import msgpack

from raftify_ffi import RaftServiceClient, kit
from raftify_ffi._classes.definition.state_id import split_result, wrap_query
from raftify_ffi.kit import SharedState
from raftify_ffi.testing import RaftClusters

SOURCE, DIVERGED = 1, 3


@pytest.mark.parametrize("is_client", [False, True], ids=["member", "client"])
async def test_readers_notice_a_repair_without_a_later_write(raft_cluster: RaftClusters, is_client: bool) -> None:
    cluster = await raft_cluster(SharedState, nodes=3, verify_interval=0)  # a comparison would hold a node back
    async with AsyncExitStack() as stack:
        kits = {
            number: await stack.enter_async_context(kit.connect(cluster.addrs[number]))
            if is_client
            else kit.on(cluster[number].raft)
            for number in (SOURCE, DIVERGED)
        }
        shared, config = kits[DIVERGED], kits[DIVERGED].dict("config")
        version = await config.update({"app/kept": 1, "app/replaced": "right", "other": 2})
        right = dict(await kit.on(cluster[DIVERGED].raft).dict("config").contents())
        state = cluster[DIVERGED].store
        state.dicts.items.put("config", "app/replaced", msgpack.encode("wrong"), version)
        state.dicts.items.put("config", "app/extra", msgpack.encode("wrong"), version)
        state.counters.numbers["visits"] = 7

        whole, some, key = config.watch(), config.watch(prefix="app/"), config.watch("app/replaced")
        visits = shared.counter("visits").watch()
        wrong = {"app/kept": 1, "app/replaced": "wrong", "app/extra": "wrong"}
        watches = whole, some, key, visits
        assert [await anext(one) for one in watches] == [{**wrong, "other": 2}, wrong, "wrong", 7]
        feeds = [one.dict("config").changes(since=0, prefix="other") for one in kits.values()]
        assert [(await anext(one)).value for one in feeds] == [2, 2]
        subscriptions = [await one.channel("news").subscribe() for one in kits.values()]

        coming = asyncio.gather(*map(anext, (*watches, feeds[1], subscriptions[1])), return_exceptions=True)
        await cluster[SOURCE].raft.repair(SOURCE)
        *values, first, third = await coming
        # These readers are on the source, and were not waiting during the repair.
        second, fourth = await asyncio.gather(anext(feeds[0]), anext(subscriptions[0]), return_exceptions=True)
        assert values == [right, {"app/kept": 1, "app/replaced": "right"}, "right", 0]
        errors = first, second, third, fourth
        assert [type(one) for one in errors] == [kit.BeginAgain] * 2 + [kit.MessagesMissed] * 2
        assert all("repair" in str(one) for one in errors)

        with pytest.raises(kit.BeginAgain):
            await anext(feeds[0])
        changes = config.changes(since=(await config.contents()).version)
        await config.set("app/new", 3)
        await shared.channel("news").publish("hello")
        assert (await anext(changes))[:2] == ("app/new", 3)
        assert await anext(whole) == {**right, "app/new": 3}
        assert [await anext(one) for one in subscriptions] == ["hello", "hello"]


async def test_each_node_has_its_own_state_id_and_reports_the_latest_repair(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=2)
    await kit.on(cluster[1].raft).counter("visits").add(5)
    query = wrap_query(msgpack.encode(["Counters", 1, "value", {"name": "visits"}, ["counters"]]))

    async def state_ids() -> list:
        found = []
        for addr in cluster.addrs.values():
            async with RaftServiceClient(addr) as client:
                state, result = split_result(await client.query(query))
            assert msgpack.decode(result) == 5
            found.append(state)
        return found

    first, second = await state_ids()
    assert first.instance != second.instance and first.repair_index == second.repair_index == 0
    repair = await cluster[1].raft.repair(1)
    source, repaired = await state_ids()
    assert source == (first.instance, repair.index)
    assert repaired.instance != second.instance and repaired.repair_index == repair.index
