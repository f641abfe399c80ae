"""Large replies do not exhaust nodes that have a hard memory limit. Run with `-s` to see their peak memory."""

import asyncio
import os
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftify_ffi import kit
from support.faults.limited_nodes import SERVE, LimitedNodes

pytestmark = [
    pytest.mark.deep,
    pytest.mark.hangs_after(900),
    pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mappings only on Linux"),
]

TIMEOUT_S = 600


async def test_one_large_message_reaches_600_subscribers(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 400, SERVE, stack)
        async with kit.connect(*nodes.addrs.values()).within(TIMEOUT_S) as shared:
            channel, message = shared.channel("news"), os.urandom(1_000_000)

            async def receive(subscription: kit.Subscription[bytes]) -> bool:
                return await anext(subscription) == message

            with nodes.phase("broadcast"):
                await channel.publish("the cluster is up")
                subscriptions = await asyncio.gather(*(channel.subscribe() for _ in range(600)))
                *received, _ = await asyncio.gather(*map(receive, subscriptions), channel.publish(message))
                assert received == [True] * 600


async def test_100_concurrent_reads_of_a_large_value_all_succeed(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes = LimitedNodes(tmp_path, 600, SERVE, stack)
        async with kit.connect(*nodes.addrs.values()).within(TIMEOUT_S) as shared:
            value = os.urandom(10_000_000)

            async def read(number: int) -> bool:
                # Reads with the same deadline would be batched.
                return await shared.within(TIMEOUT_S + number).dict("files").get("large") == value

            with nodes.phase("reads"):
                await shared.dict("files").set("large", value)
                assert await asyncio.gather(*map(read, range(100))) == [True] * 100
