"""What the kit keeps for itself either gives way to a quota, or is bounded and does not count."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest

from raftify_ffi import QuotaExceeded, kit
from raftify_ffi._classes.definition.replicated import interface_of
from raftify_ffi._formats import NEWEST_FORMAT
from raftify_ffi.kit import SharedState
from raftify_ffi.kit._dicts import history
from raftify_ffi.testing import RaftClusters
from support.kit.bookkeeping import QUOTA, Leader
from support.polling import TIMEOUT, until

#: Each leaves something behind under a new name.
USES: dict[str, Callable[[kit.Shared, str], Awaitable[object]]] = {
    "channel": lambda shared, name: shared.channel(name).publish(1),
    "busy channel": lambda shared, name: shared.channel("busy").publish(name),
    "limiter": lambda shared, name: shared.limiter(name, rate=1000).allows(),
    "fired timer": lambda shared, name: shared.timers.at(name, datetime.now(UTC), queue="reminders"),
    "queue": lambda shared, name: shared.queue(name).put(1, ttl="1h", idempotency_key=name),
    "dict": lambda shared, name: shared.dict(name).set(name, 1, ttl="1h"),
    "barrier": lambda shared, name: shared.barrier(name, 1).wait(),
}


async def delete_what_is_listed(shared: kit.Shared, state: SharedState) -> None:
    await until(lambda: not state.queues.timer_page())
    await asyncio.gather(
        *(shared.channel(one.name).delete() for one in await shared.list_channels()),
        *(shared.limiter(one.name, rate=1).reset() for one in await shared.list_limiters()),
        *(shared.queue(one.name).delete() for one in await shared.list_queues()),
        *(shared.dict(name).clear() for name in state.dicts.names()),
    )


@pytest.mark.parametrize("seed", range(1))
async def test_writes_resume_once_everything_is_deleted(raft_cluster: RaftClusters, seed: int) -> None:
    rng = random.Random(seed)
    cluster = await raft_cluster(SharedState, nodes=1)
    raft = cluster.leader.raft
    async with kit.on(raft).within(TIMEOUT) as shared:
        # Nothing gives way before the quota is set, so each of the three would exceed it alone.
        for kind in rng.sample(["channel", "limiter", "fired timer"], 3):
            await asyncio.gather(*(USES[kind](shared, f"{kind} {number}".ljust(600)) for number in range(110)))
        await raft.set_state_quota(QUOTA)
        for _ in range(rng.randrange(1, 4)):
            await delete_what_is_listed(shared, raft.store)
            await until(lambda: is_accepted(shared.dict("large").set("key", bytes(QUOTA * 3 // 4))))
            await until(lambda: is_accepted(shared.counter("new").add()))
            await shared.counter("new").set(0)
            await shared.dict("large").clear()
            kinds = rng.sample(sorted(USES), rng.randrange(1, 4))
            names = (rng.randbytes(rng.choice([4, 200])).hex() for _ in range(60))
            await asyncio.gather(*(is_accepted(USES[rng.choice(kinds)](shared, name)) for name in names))


async def is_accepted(write: Awaitable[object]) -> bool:
    with suppress(QuotaExceeded):
        await write
        return True
    return False


@pytest.mark.parametrize("seed", range(2))
async def test_a_subscriber_learns_of_every_evicted_message(seed: int) -> None:
    rng, leader = random.Random(seed), Leader()
    channels, published, cursors = leader.state._channels, {name: [] for name in "abc"}, dict.fromkeys("abc", 0)
    for number in range(600):
        name = rng.choice(["a", "a", "a", "b", f"reply {number}", *("c" * (number % 50 == 0))])
        leader.call("_channels", "publish_messages", [(name, data := b"%d" % number + bytes(rng.choice([0, 900])))])
        published.get(name, []).append(data)
        if number % 100 == 99:
            leader.call("dicts", "write", "d", {"key": bytes(rng.choice([0, QUOTA // 2, 2 * QUOTA]))}, {}, {})
        leader.evict()
        assert leader.machine.state_size() < QUOTA or channels._channel_account.size <= QUOTA // 8
        for name, chance in (("a", 1), ("b", 0.02), ("c", 0.005)):
            if rng.random() < chance:
                found, expected = channels.messages_after(name, cursors[name]), published[name]
                assert found.messages == (
                    expected[len(expected) - len(found.messages) :] if found.has_gap else expected
                )
                cursors[name], published[name] = found.cursor, []
    size = leader.machine.state_size()
    await leader.replica.restart()
    assert leader.replica.machine.state_size() == size


def test_other_data_takes_no_recent_message_away() -> None:
    leader = Leader()
    leader.call("dicts", "write", "d", {"key": bytes(QUOTA * 9 // 10)}, {}, {})
    for number in range(200):
        cursor = leader.state._channels.channel_head("news")
        leader.call("_channels", "publish_messages", [("news", b"%d" % number)])
        leader.evict()
        found = leader.state._channels.messages_after("news", cursor)
        assert (found.has_gap, found.messages) == (False, [b"%d" % number])
    assert 20 < len(leader.state._channels.buffer) < 30


def test_only_the_idle_limiters_of_a_full_prefix_give_way() -> None:
    leader = Leader()
    leader.machine.size.set_limit(None, False)
    leader.call("limits", "take", "shop:in use", 1e-11, 1, 1)
    leader.call("limits", "take", "shop:lowered", 1e-11, 100, 100)
    leader.call("limits", "take", "shop:lowered", 1000.0, 1, 1)  # 99 permits count again if the burst is raised
    for name in ("other:idle", "shop:used again", *(f"shop:{number}" for number in range(600))):
        leader.call("limits", "take", name, 1000.0, 1, 1)
    leader.call("limits", "take", "shop:used again", 1 / (time.time() / 2), 1, 1)  # in use only by the log's clock
    leader.call("_quotas", "set_prefix_quota", "shop", 10_000)
    leader.evict()
    assert sorted(leader.state.limits.free) == ["other:idle", "shop:in use", "shop:lowered", "shop:used again"]
    leader.call("dicts", "write", "shop:d", {"key": bytes(10_000)}, {}, {})
    limits = leader.machine.limits
    limits.eviction._next_sweep_at["shop"] += 3600
    assert not limits.make_room(limits.of("shop"), 0, print), "a write does not wait for one sweep after another"


def test_a_fired_timer_is_remembered_until_its_queue_is_deleted() -> None:
    leader = Leader()
    timers = [(queue, 1.0, queue, bytes(QUOTA)) for queue in ("kept", "deleted")]
    for timer in timers:
        leader.call("queues", "at", *timer)
    leader.call("queues", "at", "pending", 1e6, "deleted", b"")
    leader.call("queues", "pass_time", 1, 10.0, leader.machine.index)
    leader.call("queues", "purge_jobs", "kept", ["waiting"])
    leader.call("queues", "delete", "deleted")
    leader.evict()
    assert sorted(leader.state.queues.timers) == ["kept", "pending"]
    assert leader.call("queues", "at", *timers[0]) is False
    assert "unless you cancel it or delete its queue" in leader.error()


@pytest.mark.parametrize(
    ("format", "call", "hint"),
    [
        (3, lambda name: ("_channels", "publish_messages", [(name, b"")]), "once every member has been upgraded"),
        (3, lambda name: ("limits", "take", name, 1000.0, 1, 1), "idle, and every member has been upgraded"),
        (4, lambda name: ("limits", "take", name, 1e-11, 1, 1), "until you reset them"),
        (4, lambda name: ("dicts", "limit_cache", name, 1000), "such as '0"),
    ],
)
def test_the_error_names_what_cannot_give_way(format: int, call: Callable[[str], Any], hint: str) -> None:
    leader = Leader(format)
    assert leader.error().endswith("`raftify_cli quota set ADDR SIZE`")
    for number in range(100):
        leader.call(*call(str(number).ljust(600)))
    leader.evict()
    assert leader.machine.state_size() > QUOTA and hint in leader.error()


def test_format_4_adds_no_field_to_the_digests() -> None:
    """Digests cover the fields of the newest format in every format, and must match the digests of release 0.3.0."""
    interface = interface_of(SharedState)
    assert set(interface.in_format(NEWEST_FORMAT).places()) == set(interface.in_format(3).places())


async def test_the_history_counts_long_names_from_format_4(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "_MAX_KEPT_BYTES", 20_000)
    leader = Leader(3)

    def write(name: str, count: int) -> int:
        for _ in range(count):
            leader.call("dicts", "write", name, {"k": bytes(999)}, {}, {})
        return len(leader.replica.state.dicts.changes)

    assert write("n" * 564, 30) == 20
    leader.replica.format = 4
    assert write("n" * 564, 1) == 10
    await leader.replica.restart()
    assert write("n" * 564, 1) == 10
    assert (write("n", 30), leader.replica.state.dicts.size) == (20, 20_000)
