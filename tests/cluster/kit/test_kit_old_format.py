"""The kit on data that stays in library format 1 until every member has connected."""

import asyncio

import pytest

from raftify_ffi import Refused, Replicated, kit
from raftify_ffi._machine import base as machine
from support.polling import TIMEOUT, until


async def upgraded_without_node_3(raft_cluster, monkeypatch):
    with monkeypatch.context() as old:
        old.setattr(machine, "NEWEST_FORMAT", 1)
        cluster = await raft_cluster(kit.SharedState, nodes=3)
        await kit.on(cluster[1].raft).within(TIMEOUT).dict("d").update({"a": 1, "b": 2})
        for node_id in (1, 2, 3):
            await cluster[node_id].stop()
    await asyncio.gather(cluster[1].start(), cluster[2].start())
    return cluster


async def test_commands_wait_for_their_format_until_the_last_member_has_started(raft_cluster, monkeypatch):
    cluster = await upgraded_without_node_3(raft_cluster, monkeypatch)
    async with kit.connect(cluster.addrs[1]).within(TIMEOUT) as shared:
        keys = shared.dict("d")
        calls = asyncio.gather(
            keys.delete("a"),
            keys.replace("b", 3),
            shared.limiter("api", 1).wait(),
            shared.set_prefix_quota("shop", "1MB"),
            kit.on(cluster[2].raft).within(TIMEOUT).channel("news").subscribe(),
        )
        await asyncio.gather(keys.set("c", 4), keys.set("d", 5))  # a batch does not need the format

        with pytest.raises(Refused, match="needs library format 2, which starts once every member") as refused:
            await shared.within(2).dict("d").increment("count")
        assert (refused.value.code, refused.value.committed) == ("raftify.older_release", False)
        assert not calls.done()

        await cluster[3].start()
        assert (await calls)[:2] == [True, True]
        assert await keys.contents() == {"b": 3, "c": 4, "d": 5}


async def test_a_prefix_can_be_watched_before_the_first_command_in_the_new_format(raft_cluster, monkeypatch):
    cluster = await upgraded_without_node_3(raft_cluster, monkeypatch)
    async with kit.connect(cluster.addrs[1]).within(TIMEOUT) as shared:
        copies = shared.dict("d").watch(prefix="a")
        assert await anext(copies) == {"a": 1}

        await cluster[3].start()
        await until(lambda: cluster[1].raft.status.format.active > 1)
        await shared.dict("d").update({"a": 3, "b": 4})
        assert await anext(copies) == {"a": 3}


class Shop(Replicated):
    dicts: kit.Dicts

    def __init__(self) -> None:
        self.dicts = kit.Dicts()


async def test_a_class_without_channels_is_told_to_add_them(raft_cluster):
    cluster = await raft_cluster(Shop, nodes=1)
    async with kit.connect(cluster.addrs[1]).within(None) as shared:
        channel = shared.channel("news")
        for call in (channel.subscribe, lambda: channel.publish("hello")):
            with pytest.raises(Refused, match=r"add a field of type kit\.Channels"):
                await call()
