"""Publish and subscribe. The simulator covers failures; these tests cover the buffer and real nodes."""

import asyncio
from dataclasses import dataclass

import pytest

from raftify_ffi import kit


@dataclass
class Article:
    title: str


async def test_subscribers_get_the_same_messages_across_a_failover(raft_cluster, failure):
    cluster = await raft_cluster(kit.SharedState, nodes=3)
    async with kit.connect(*cluster.addrs.values()).within(None) as shared:
        news = shared.channel("news", Article)
        await news.publish(Article("too early"))
        first, second = await news.subscribe(), await shared.channel("news").subscribe()
        waiting = asyncio.ensure_future(anext(first))
        await failure.fail(await cluster.wait_settled())
        await asyncio.gather(*(news.publish(Article(str(number))) for number in range(50)))
        titles = [(await waiting).title, *[(await anext(first)).title for _ in range(49)]]
        assert sorted(titles, key=int) == [str(number) for number in range(50)]
        assert [(await anext(second))["title"] for _ in range(50)] == titles
        await shared.channel("news").publish(5)
        await news.publish(Article("next"))
        with pytest.raises(kit.WrongType, match="channel 'news'"):
            await anext(first)
        assert await anext(first) == Article("next")
