"""Sends batches of queries to `bell_node.py`, and checks that each sees the command before it.

batch_client.py ADDR
"""

import asyncio
import sys

from bell_node import Rope, Size, bell_class

from raftify_ffi import RaftServiceClient, Refused

Bell = bell_class(2)


async def main(addr: str) -> None:
    async with RaftServiceClient.connect(f"raftify://{addr}?timeout=60") as client:
        before = await client.call(Bell.count)
        for rung in range(before + 1, before + 6):
            await client.call(Bell.on_alarm, "noon")
            refused, size, *counts = await asyncio.gather(
                client.query(b"junk"),
                client.at("rope").call(Rope.size),
                *(client.call(Bell.count) for _ in range(100)),
                return_exceptions=True,
            )
            assert (type(refused), size, counts) == (Refused, Size(7), [rung] * 100)


asyncio.run(main(sys.argv[1]))
