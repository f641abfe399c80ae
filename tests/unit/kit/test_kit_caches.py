"""Caches, the quotas of prefixes, and the headroom. The kit's simulator checks them against a model."""

import asyncio
from itertools import pairwise

import pytest

from raftify_ffi import InvalidArgument, QuotaExceeded, Refused, kit
from raftify_ffi._calls.calls import Path, beginning_of
from raftify_ffi._classes.definition.replicated import signature_of
from raftify_ffi._model.call_format import headroom_prefix
from raftify_ffi.kit import Dicts, SharedState
from raftify_ffi.kit._dicts import caches
from raftify_ffi.testing import RaftClusters
from support.kit.caches import QUOTA, VALUE, fill
from support.polling import TIMEOUT
from support.replicated.replica import Replica
from support.running.processes import free_ports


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


async def test_the_headroom_admits_only_the_writes_that_ask_for_it(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, state_quota=QUOTA)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(TIMEOUT)
        await fill(lambda key: shared.queue("jobs").put(VALUE))
        outcomes = await asyncio.gather(
            *(one.dict("d").set(str(id(one)), 1) for one in (shared, shared.with_headroom())), return_exceptions=True
        )
        assert [type(one) for one in outcomes] == [QuotaExceeded, int]
        async with shared.with_headroom().lock("lock"):
            half, message = await fill(lambda key: shared.with_headroom(0.5).dict("results").set(key, VALUE))
        rest, _ = await fill(lambda key: shared.with_headroom().queue("next").put(VALUE))
        assert 5 <= half <= 7 and 5 <= rest <= 7 and "50% of the headroom" in message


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
