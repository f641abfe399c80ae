"""Publish and subscribe. The simulator covers failures; these tests cover the buffer and real nodes."""

import asyncio
import random
from contextlib import nullcontext

import pytest

from raftify_ffi import Raft, RaftTimeout, Refused, Replicated, kit
from raftify_ffi._calls.calls import Path
from raftify_ffi.kit._channels import state
from support.harness import free_addrs
from support.replicated.replica import Replica


@pytest.mark.parametrize("seed", range(5))
def test_a_subscriber_gets_every_message_or_a_gap_and_memory_is_bounded(seed, monkeypatch):
    monkeypatch.setattr(state, "_BUFFER_BYTES", 5000)
    monkeypatch.setattr(state, "_MAX_REPLY_BYTES", 600)
    draw, channels = random.Random(seed), kit.Channels()
    unread = {"busy": [], "quiet": []}
    cursors = {name: channels.channel_head(name) for name in unread}
    for number in range(2000):
        name = draw.choices(["busy", "quiet", f"once {number}"], [30, 1, 10])[0]
        head = channels.channel_head(name)
        changed = channels.raft._changed = set()
        channels.publish_messages([(name, data := b"%d" % number)])
        assert ("messages_after", name, head) in changed
        unread.get(name, []).append(data)
        if draw.random() < 0.01:
            channels.delete_messages("busy")
        assert len(channels.buffer) < 20
        listed = [one.name for one in channels.channel_page("", None, 99)]
        assert listed == sorted({name for name, _, data in channels.buffer.values() if data is not None})
        assert len(channels.heads) + len(channels.older_heads) < 42
        for name in unread if draw.random() < 0.1 else ():
            delivery = channels.messages_after(name, cursors[name])
            buffered = [data for _, _, data in channels.buffer.values()]
            left = [data for data in unread[name] if data in buffered]
            assert delivery.messages == left[:3]
            assert delivery.has_gap == (left != unread[name]) or cursors[name] < channels.older_generation
            assert delivery.has_gap or left == unread[name]
            cursors[name], unread[name] = delivery.cursor, left[3:]


async def test_a_slow_subscriber_is_told_and_a_quiet_channel_is_not(raft_cluster):
    cluster = await raft_cluster(kit.SharedState, nodes=1)
    async with kit.connect(cluster.addrs[1]).within(None) as shared:
        busy, quiet = shared.channel("busy"), shared.channel("quiet")
        await quiet.publish("old")
        slow, idle = await busy.subscribe(), await quiet.subscribe()
        for number in range(18):
            await busy.publish(bytes([number]) * 1_000_000)
        with pytest.raises(Refused, match="limit is 1,048,576"):
            await busy.publish(bytes(1 << 20))
        with pytest.raises(kit.MessagesMissed, match="channel 'busy'"):
            await anext(slow)
        assert (await anext(slow))[0] == 2
        await quiet.publish("new")
        assert await anext(idle) == "new"
        assert [(one.name, one.messages) for one in await shared.list_channels()] == [("busy", 16), ("quiet", 1)]


async def test_a_blocking_subscriber_starts_when_it_subscribes(raft_cluster):
    cluster = await raft_cluster(kit.SharedState, nodes=1)

    def program():
        with kit.connect_blocking(cluster.addrs[1]) as shared, shared.channel("news").subscribe() as messages:
            shared.channel("news").publish(None)
            assert next(messages) is None
            with pytest.raises(RaftTimeout):
                messages.next(timeout="10ms")
            shared.channel("news").publish(b"two")
            assert messages.next(timeout="10m") == b"two"

    await asyncio.to_thread(program)


class Shop(Replicated):
    news: kit.Channels

    def __init__(self) -> None:
        self.news = kit.Channels()


async def test_channels_can_be_a_part_of_another_class(raft_cluster):
    raft: Raft[Shop] = (await raft_cluster(Shop, nodes=1))[1].raft
    async with kit.connect(raft.addr) as shared:
        with pytest.raises(Refused, match=r"add a field of type kit\.Channels"):
            await shared.channel("a").subscribe()
    channel = kit.on(raft, channels="news").channel("a")
    messages = await channel.subscribe()
    await channel.publish(1)
    assert await anext(messages) == 1


@pytest.mark.parametrize("upgraded", [False, True])
def test_a_member_leaves_it_to_the_log_whether_a_new_command_exists(upgraded):
    replica = Replica(kit.SharedState, format=1)
    replica.format = 2 if upgraded else 1  # the state enters the format only with its next command
    path = Path(("_channels",))
    with pytest.raises(Refused, match="has no part '_channels'"):
        path.method_on(replica.machine, kit.Channels.channel_head)
    method, beginning = path.method_on(replica.machine, kit.Channels.publish_messages)
    with nullcontext() if upgraded else pytest.raises(Refused, match="has no part '_channels'"):
        replica.apply(beginning + method.write(([("news", b"")],), {}))
    assert replica.state._channels.newest == upgraded


def test_a_subscriber_is_told_when_the_cluster_was_restored_to_an_earlier_state():
    channels = kit.Channels()
    channels.publish_messages([("news", b"published after the restore")])
    assert channels.messages_after("news", 50) == state.Delivery(has_gap=True, messages=[], cursor=1)


async def test_an_oversized_message_is_not_sent():
    with pytest.raises(Refused, match="limit is 1,048,576") as refused:
        await kit.connect(*free_addrs(1)).channel("news").publish(bytes(1 << 20))
    assert (refused.value.code, refused.value.committed) == ("too_long", False)
