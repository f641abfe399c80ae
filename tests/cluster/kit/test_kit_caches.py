"""Caches, the quotas of prefixes, and the headroom. The kit's simulator checks them against a model."""

import asyncio
from collections.abc import Awaitable

import pytest

from raftify_ffi import QuotaExceeded, Replicated, kit
from raftify_ffi._apply.applier import Applier
from raftify_ffi._node.classes import eviction
from raftify_ffi.kit import Dicts, SharedState
from raftify_ffi.testing import RaftClusters
from support.compat import released
from support.kit.caches import QUOTA, VALUE, fill
from support.polling import TIMEOUT


class Site(Replicated):
    dicts: Dicts
    notes: list[str]

    def __init__(self) -> None:
        self.dicts, self.notes = Dicts(), []


@pytest.mark.parametrize(("cls", "nodes"), [(SharedState, 3), pytest.param(Site, 1, marks=pytest.mark.deep)])
async def test_caches_give_way_before_the_quota_rejects_a_write(raft_cluster: RaftClusters, cls, nodes: int) -> None:
    cluster = await raft_cluster(cls, nodes=nodes, state_quota=QUOTA)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(TIMEOUT)
        cache, orders = shared.dict("cache"), shared.dict("orders")
        await cache.set_max_size("1GB")
        await cache.set("first", 1)
        first = cache.watch("first")
        assert await anext(first) == 1
        for start in range(0, 200, 50):
            await asyncio.gather(*(cache.set(str(number), VALUE) for number in range(start, start + 50)))
        assert (await anext(first), await cache.get("199")) == (None, VALUE)
        assert 60 < await cache.size() <= 125
        await cluster.restart_all()
        await orders.set("large", bytes(QUOTA // 2))
        written, message = await fill(lambda key: orders.set(key, VALUE))
        assert (45 <= written <= 55, await cache.size()) == (True, 0)
        assert "quota of 1,000,000 bytes" in message and "raftify_cli quota set" in message


async def test_a_full_prefix_affects_no_other(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    first, *others = cluster.addrs.values()
    url = f"raftify://{first}/{{}}?timeout=60" + "".join(f"&node={addr}" for addr in others)
    async with kit.connect(url.format("shop")) as shop, kit.connect(url.format("shop2")) as other:
        await other.set_prefix_quota("shop", "200kB")
        for shared in (shop, other):
            await shared.dict("cache").set_max_size("1GB")
            await shared.dict("cache").update(dict.fromkeys("abcde", VALUE))
        burst = await asyncio.gather(*(shop.queue("jobs").put(VALUE) for _ in range(60)), return_exceptions=True)
        assert {type(one) for one in burst} <= {int, QuotaExceeded}
        _, message = await fill(lambda key: shop.queue("jobs").put(VALUE))
        assert "'shop'" in message and "200,000 bytes" in message and "quota set ADDR SIZE --prefix shop" in message
        assert (await shop.dict("cache").size(), await other.dict("cache").size()) == (0, 5)
        await cluster.leader.raft.snapshot()
        await cluster.restart_all()

        def writes(shared: kit.Shared) -> list[Awaitable[object]]:
            return [
                shared.dict("d").set("key", 1),
                shared.counter("c").add(),
                shared.set("s").add(1),
                shared.limiter("l", rate=0.001).allows(),
                shared.timers.every("t", "1d", queue="q"),
                shared.barrier("b", 1).wait(),
            ]

        assert [type(one) for one in await asyncio.gather(*writes(shop), return_exceptions=True)] == [QuotaExceeded] * 6
        await asyncio.gather(*writes(other))
        full, free = await other.list_prefixes()
        assert (full.prefix, full.quota, free.prefix, free.quota) == ("shop", 200_000, "shop2", None)
        assert 200_000 <= full.size < 215_000 and 50_000 < free.size < 60_000
        job = await shop.queue("jobs").take()
        await shop.with_headroom().dict("results").set("first", 1)
        assert await job.done() and await (await shop.queue("jobs").take()).done()
        await shop.counter("c").add()
        await other.set_prefix_quota("shop", None)
        await shop.dict("d").set("key", bytes(500_000))


async def test_writes_that_wait_for_an_eviction_survive_a_change_of_leader(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    old, new, is_evicting = cluster.leader, cluster.followers[0], asyncio.Event()
    run_round = eviction._run_round

    async def stall_on_the_old_leader(caller, machine) -> None:
        if machine.state is old.store:
            is_evicting.set()
            await asyncio.Event().wait()
        await run_round(caller, machine)

    monkeypatch.setattr(eviction, "_run_round", stall_on_the_old_leader)
    kits = [kit.on(node.raft).within(TIMEOUT) for node in cluster.nodes]
    await (cache := kits[0].dict("shop:cache")).set_max_size("1GB")
    await cache.update(dict.fromkeys("abcdefghij", VALUE))
    await kits[0].set_prefix_quota("shop", "90kB")
    writes = asyncio.gather(*(shared.queue("shop:jobs").put(VALUE) for shared in kits))
    await is_evicting.wait()
    await old.raft.transfer_leader(new.raft.node_id, timeout=TIMEOUT)
    assert len(set(await writes)) == 3
    # Five keys and the jobs slightly exceed 92% of the quota, so an eviction after the last write leaves four.
    assert "".join(sorted(await cache.contents())) in ("defghij", "efghij", "fghij", "ghij")
    assert await cluster.states_equal()


async def test_limits_apply_to_the_state_of_a_repair(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=2)
    leader, (source,) = cluster.leader, cluster.followers
    shared = kit.on(leader.raft).within(TIMEOUT)
    await shared.set_prefix_quota("shop", "100kB")
    await (cache := shared.dict("pages")).set_max_size("25kB")
    version = await cache.update({"a": VALUE, "b": VALUE})
    await cluster.settle()
    source.store.dicts.items.put("shop:orders", "key", bytes(100_000), version)
    await leader.raft.repair(source.raft.node_id, timeout=TIMEOUT)
    await cache.set("c", VALUE)
    assert sorted(await cache.contents()) == ["b", "c"]
    with pytest.raises(QuotaExceeded, match="'shop'"):
        await shared.counter("shop:visits").add()


@pytest.mark.deep
async def test_limits_and_the_order_of_eviction_are_part_of_a_backup(raft_cluster: RaftClusters, tmp_path) -> None:
    raft = (await raft_cluster(SharedState, nodes=1)).leader.raft
    shared = kit.on(raft).within(TIMEOUT)
    await shared.dict("pages").set_max_size("35kB")
    for key in "cba":
        await shared.dict("pages").set(key, VALUE)
    await shared.dict("shop:orders").set("key", VALUE)
    await shared.set_prefix_quota("shop", 1000)
    await raft.backup(tmp_path / "backup", timeout=TIMEOUT)
    peers = released.restore(tmp_path / "backup", tmp_path / "restored")
    with released.serving(tmp_path / "restored", peers):
        async with kit.connect(*peers.values()) as restored:
            with pytest.raises(QuotaExceeded, match="'shop'"):
                await restored.within(TIMEOUT).counter("shop:visits").add()
            await restored.within(TIMEOUT).dict("pages").update({"d": VALUE, "e": VALUE})
            assert sorted(await restored.within(TIMEOUT).dict("pages").contents()) == ["a", "d", "e"]


async def test_a_new_leader_enforces_a_prefix_quota_that_it_has_yet_to_apply(raft_cluster, monkeypatch) -> None:
    cluster = await raft_cluster(SharedState, nodes=3)
    old, new, may_apply = cluster.leader, cluster.followers[0], asyncio.Event()
    shared = kit.on(old.raft).within(TIMEOUT)
    await shared.dict("shop:data").set("first", VALUE)
    await cluster.settle()
    apply_batch = Applier._apply_batch

    async def stall_on_the_new_leader(applier, batch) -> None:
        if applier is new.raft._running.applier:
            await may_apply.wait()
        await apply_batch(applier, batch)

    monkeypatch.setattr(Applier, "_apply_batch", stall_on_the_new_leader)
    await shared.set_prefix_quota("shop", 1000)
    await old.raft.transfer_leader(new.id, timeout=TIMEOUT)
    write = asyncio.ensure_future(shared.dict("shop:data").set("second", VALUE))
    await asyncio.wait([write], timeout=1)  # the write must not succeed, however long the leader lags
    may_apply.set()
    with pytest.raises(QuotaExceeded):
        await write
