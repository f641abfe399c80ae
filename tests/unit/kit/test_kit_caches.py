"""Caches, the quotas of prefixes, and the headroom. The kit's simulator checks them against a model."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import pairwise

import pytest
import released
from machines import Replica
from processes import free_ports

from raftify_ffi import InvalidArgument, QuotaExceeded, Refused, Replicated, kit
from raftify_ffi._model.call_format import headroom_prefix
from raftify_ffi._node import eviction
from raftify_ffi._replicated.calls import Path, beginning_of
from raftify_ffi._replicated.replicated import signature_of
from raftify_ffi.kit import Dicts, SharedState
from raftify_ffi.kit._dicts import caches
from raftify_ffi.testing import RaftClusters

QUOTA = 1_000_000
VALUE = bytes(10_000)


def call(method, *arguments) -> bytes:
    return beginning_of("Dicts", 1, method.name) + signature_of(method).write(arguments, {}) + Path(("dicts",)).data


def test_a_cache_evicts_the_keys_that_were_written_longest_ago() -> None:
    dicts = Dicts()
    dicts.raft._format = 3
    dicts.limit_cache("pages", 3 * 102)
    for key in "abca":
        version = dicts.write("pages", {key: b"\1"}, {}, {})
    dicts.touch_key("pages", "b", 60.0)
    dicts.write("pages", {"d": b"\1"}, {}, {})
    assert sorted(dicts.all_data("pages")) == ["a", "c", "d"]
    assert [change[1:3] for change in dicts.changes_since("pages", version).changes] == [("d", b"\1"), ("b", None)]
    dicts.write("pages", {"a": bytes(1000)}, {}, {})
    assert sorted(dicts.all_data("pages")) == ["c", "d"], "a value above the limit displaces only its own key"
    dicts.limit_cache("pages", None)
    dicts.write("pages", {"a": bytes(1000)}, {}, {})
    assert (dicts.key_count("pages"), dicts.cache_info("pages")) == (3, None)


def test_a_large_dict_becomes_a_cache_in_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(caches, "_MAX_KEYS_PER_STEP", 10)
    dicts = Dicts()
    dicts.raft._format = 3
    for number in reversed(range(100)):
        dicts.write("pages", {f"{number:02}": b""}, {}, {})
    dicts.limit_cache("pages", 5 * 102)
    dicts.write("pages", {"99": b""}, {}, {})
    counts = [dicts.key_count("pages")]
    while dicts.alarms.fresh:
        dicts.pass_time(0, 0.0, dicts.raft.index)
        counts.append(dicts.key_count("pages"))
    assert counts[0] == 100 and max(before - after for before, after in pairwise(counts)) == 10
    assert sorted(dicts.all_data("pages")) == ["00", "01", "02", "03", "99"]


def test_only_a_node_can_evict_and_only_format_3_knows_the_headroom() -> None:
    with pytest.raises(Refused, match="has no command"):
        Replica(SharedState, format=3).apply(call(Dicts.evict_cached_keys, "", 1))
    write = headroom_prefix(100) + call(Dicts.write, "d", {"key": b""}, {}, {})
    Replica(SharedState, format=3).apply(write)
    with pytest.raises(Refused, match="must be encoded as"):
        Replica(SharedState, format=2).apply(write)


async def fill(write: Callable[[str], Awaitable[object]]) -> tuple[int, str]:
    """Writes until a quota rejects that. Returns the number of writes, and the message."""
    with pytest.raises(QuotaExceeded) as caught:
        for number in range(500):
            await write(f"{id(write)} {number}")
    assert (caught.value.committed, caught.value.retryable) == (False, False)
    return number, str(caught.value)


class Site(Replicated):
    dicts: Dicts
    notes: list[str]

    def __init__(self) -> None:
        self.dicts, self.notes = Dicts(), []


@pytest.mark.parametrize(("cls", "nodes"), [(SharedState, 3), pytest.param(Site, 1, marks=pytest.mark.deep)])
async def test_caches_give_way_before_the_quota_rejects_a_write(raft_cluster: RaftClusters, cls, nodes: int) -> None:
    cluster = await raft_cluster(cls, nodes=nodes, state_quota=QUOTA)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(60)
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


async def test_the_headroom_admits_only_the_writes_that_ask_for_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, state_quota=QUOTA)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(60)
        await fill(lambda key: shared.queue("jobs").put(VALUE))
        outcomes = await asyncio.gather(
            *(one.dict("d").set(str(id(one)), 1) for one in (shared, shared.with_headroom())), return_exceptions=True
        )
        assert [type(one) for one in outcomes] == [QuotaExceeded, int]
        async with shared.with_headroom().lock("lock"):
            half, message = await fill(lambda key: shared.with_headroom(0.5).dict("results").set(key, VALUE))
        rest, _ = await fill(lambda key: shared.with_headroom().queue("next").put(VALUE))
        assert 5 <= half <= 7 and 5 <= rest <= 7 and "50% of the headroom" in message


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
    kits = [kit.on(node.raft).within(60) for node in cluster.nodes]
    await (cache := kits[0].dict("shop:cache")).set_max_size("1GB")
    await cache.update(dict.fromkeys("abcdefghij", VALUE))
    await kits[0].set_prefix_quota("shop", "90kB")
    writes = asyncio.gather(*(shared.queue("shop:jobs").put(VALUE) for shared in kits))
    await is_evicting.wait()
    await old.raft.transfer_leader(new.raft.node_id, timeout=60)
    assert len(set(await writes)) == 3
    # Five keys and the jobs slightly exceed 92% of the quota, so an eviction after the last write leaves four.
    assert "".join(sorted(await cache.contents())) in ("defghij", "efghij", "fghij", "ghij")
    assert await cluster.states_equal()


async def test_limits_apply_to_the_state_of_a_repair(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=2)
    leader, (source,) = cluster.leader, cluster.followers
    shared = kit.on(leader.raft).within(60)
    await shared.set_prefix_quota("shop", "100kB")
    await (cache := shared.dict("pages")).set_max_size("25kB")
    version = await cache.update({"a": VALUE, "b": VALUE})
    await cluster.settle()
    source.store.dicts.items.put("shop:orders", "key", bytes(100_000), version)
    await leader.raft.repair(source.raft.node_id, timeout=60)
    await cache.set("c", VALUE)
    assert sorted(await cache.contents()) == ["b", "c"]
    with pytest.raises(QuotaExceeded, match="'shop'"):
        await shared.counter("shop:visits").add()


@pytest.mark.deep
async def test_limits_and_the_order_of_eviction_are_part_of_a_backup(raft_cluster: RaftClusters, tmp_path) -> None:
    raft = (await raft_cluster(SharedState, nodes=1)).leader.raft
    shared = kit.on(raft).within(60)
    await shared.dict("pages").set_max_size("35kB")
    for key in "cba":
        await shared.dict("pages").set(key, VALUE)
    await shared.dict("shop:orders").set("key", VALUE)
    await shared.set_prefix_quota("shop", 1000)
    await raft.backup(tmp_path / "backup", timeout=60)
    peers = released.restore(tmp_path / "backup", tmp_path / "restored")
    with released.serving(tmp_path / "restored", peers):
        async with kit.connect(*peers.values()) as restored:
            with pytest.raises(QuotaExceeded, match="'shop'"):
                await restored.within(60).counter("shop:visits").add()
            await restored.within(60).dict("pages").update({"d": VALUE, "e": VALUE})
            assert sorted(await restored.within(60).dict("pages").contents()) == ["a", "d", "e"]


async def test_prefixes_are_found_among_many_names(raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch) -> None:
    class Subclass(SharedState):
        pass

    monkeypatch.setattr("raftify_ffi.kit._prefixes._PAGE_NAMES", 2)
    monkeypatch.setattr("raftify_ffi.kit._prefixes._MAX_PAGES", 4)
    cluster = await raft_cluster(Subclass, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        await asyncio.gather(*(shared.counter(f"a:{number}").add() for number in range(20)))
        await asyncio.gather(*(shared.counter(name).add() for name in ("a", "b:c:d", "not a prefix:x", ":x")))
        async with shared.lock("c:lock"):
            assert [one.prefix for one in await shared.list_prefixes()] == ["a", "b", "c"]


@pytest.mark.parametrize("size", [0, -1, True, 1.5, "0", "lots", 1 << 63])
async def test_invalid_arguments_are_rejected_before_they_are_sent(size) -> None:
    async with kit.connect(f"127.0.0.1:{free_ports(1)[0]}") as shared:
        for call in (shared.dict("d").set_max_size(size), shared.set_prefix_quota("shop", size)):
            with pytest.raises(InvalidArgument, match="positive number of bytes"):
                await call
        for prefix in ("", "shop:", "a/b"):
            with pytest.raises(InvalidArgument, match="prefix"):
                await shared.set_prefix_quota(prefix, 1)
        with pytest.raises(InvalidArgument, match="from 0 to 1"):
            shared.with_headroom(2)
