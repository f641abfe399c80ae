"""Sends a `Journal` many costly writes at once, without a deadline.

importing_client.py ADDR plain|session COUNT
"""

import asyncio
import sys

from raftify_ffi import RaftServiceClient
from support.state_machines.journal import entry

COST_S = 0.01


async def main(addr: str, mode: str, count: str) -> None:
    async with RaftServiceClient.connect(addr, session=mode == "session") as client:
        await asyncio.gather(*(client.propose(entry("wrong", COST_S), timeout=None) for _ in range(int(count))))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
