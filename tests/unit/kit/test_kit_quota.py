"""The kit at the state quota, and its length limits, on real nodes."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from raftify_ffi import ProposalTooLarge, Refused, kit
from raftify_ffi.kit import SharedState, _sets
from raftify_ffi.kit._dicts import calls as dict_calls
from raftify_ffi.testing import RaftClusters
from support.polling import TIMEOUT, until


async def test_one_large_call_is_split_or_rejected_before_it_is_logged(
    raft_cluster: RaftClusters, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as connection:
        shared = connection.within(TIMEOUT)
        for module in (dict_calls, _sets):
            monkeypatch.setattr(module, "MAX_COMMAND_ITEMS", 2)
        with pytest.raises(Refused, match="has 3 keys, but the limit is 2") as caught:
            await shared.dict("d").update(dict.fromkeys("abc", 1))
        assert (caught.value.code, await shared.dict("d").size()) == ("too_many", 0)
        assert (await shared.set("s").add(*"abcab"), await shared.set("s").discard(*"xbcac")) == (3, 3)


async def test_a_set_splits_its_calls_to_fit_a_lower_max_proposal_size(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1, max_proposal_size=20_000)
    async with kit.connect(*cluster.addrs.values()).within(TIMEOUT) as shared:
        members = [f"{number:03000}" for number in range(30)]
        assert (await shared.set("s").add(*members), await shared.set("s").discard(*members[1:])) == (30, 29)
        with pytest.raises(ProposalTooLarge, match="max_proposal_size"):
            await shared.set("s").add("x" * 30_000)


@pytest.mark.parametrize("prefix", ["", "app"])
async def test_at_a_quota_a_timer_keeps_only_one_job(raft_cluster: RaftClusters, prefix: str) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    raft = cluster.leader.raft
    async with kit.connect(*cluster.addrs.values()).within(TIMEOUT) as shared:
        queue, clock = shared.queue("app:fired"), shared.queue("clock")
        await shared.timers.every("large", 0.01, queue="app:fired", value=bytes(10_000))
        await shared.timers.every("clock", 0.01, queue="clock")
        set_quota = partial(shared.set_prefix_quota, prefix) if prefix else raft.set_state_quota
        await set_quota(5000)
        await until(lambda: raft.store.queues._throttled_timers)
        await queue.purge()
        job = await queue.take(timeout=TIMEOUT)  # it still fires, so that it can start a cleanup
        await job.dead_letter()
        for _ in range(5):
            await (await clock.take(timeout=TIMEOUT)).done()
        counts = await queue.counts()
        assert (counts.waiting, counts.dead) == (0, 1)
        await set_quota(10_000_000)
        assert (await queue.take(timeout=TIMEOUT)).number > job.number


def creations(shared: kit.Shared, name: str) -> list[Callable[[], Awaitable[Any]]]:
    async def lock() -> None:
        async with shared.lock(name):
            pass

    return [
        lambda: shared.dict(name).set("key", 1),
        lambda: shared.set(name).add(1),
        lambda: shared.counter(name).add(),
        lambda: shared.queue(name).put(1),
        lambda: shared.queue(name).take(),
        lambda: shared.limiter(name, rate=1).allows(),
        lambda: shared.timers.every(name, 1000, queue="queue"),
        lambda: shared.timers.every("timer", 1000, queue=name),
        lambda: shared.dict("dict").set(name * 16, 1),
        lambda: shared.set("set").add(name * 64),
        lock,
    ]


async def test_new_names_and_keys_have_length_limits(raft_cluster: RaftClusters) -> None:
    cluster = await raft_cluster(SharedState, nodes=1)
    async with kit.connect(*cluster.addrs.values()) as shared:
        for create in creations(shared, "n" * 1024):
            await create()
        for create in creations(shared, "n" * 1025):
            with pytest.raises(Refused, match="the limit is") as caught:
                await create()
            assert caught.value.code == "too_long"


def test_long_names_from_library_format_1_stay_usable() -> None:
    dicts, name, key = SharedState().dicts, "n" * 100_000, "k" * 20_000
    dicts.raft._format = 1
    dicts.write(name, {key: b"old"}, {}, {})
    dicts.raft._format = 2
    dicts.write(name, {key: b"new", "other": b""}, {}, {"other": 1.0})
    assert dicts.data(name, key) == b"new"
    many = [str(number) for number in range(5000)]
    with pytest.raises(Refused, match="split the call"):
        dicts.write(name, dict.fromkeys(many, b""), {}, dict.fromkeys(many, 1.0))
    dicts.write(name, {key: None, "other": None}, {}, {})
    assert dicts.names() == []
