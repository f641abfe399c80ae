"""A client that proposes each line of its standard input and prints the result. It may only use names that the previous release has.

older_client.py ADDRESS...
"""

import asyncio
import sys

from raftify_ffi import RaftServiceClient


async def main() -> None:
    once = RaftServiceClient.connect(*sys.argv[1:], session=True)
    async with RaftServiceClient.connect(*sys.argv[1:]) as client, once:
        while line := await asyncio.to_thread(sys.stdin.readline):
            command = line.strip().encode()
            # Without a session a command is sent again only if it was certainly not done.
            await client.status(timeout=60.0)
            print((await client.propose(command, timeout=60.0)).decode(), flush=True)
            print((await once.propose(command, timeout=60.0)).decode(), flush=True)


asyncio.run(main())
