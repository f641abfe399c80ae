"""Overloads a cluster of `costly_node.py`, and prints the outcomes and the applied commands. It also runs on the previous release.

burst_client.py ADDR plain|session FIRST_NUMBER
"""

import asyncio
import json
import sys

from raftify_ffi import RaftServiceClient, RaftTimeout

BATCHES = 150
DEADLINE_S = 3


async def main(addr: str, mode: str, first: str) -> None:
    # A new client has no connection to the leader yet, so the burst goes through `addr`.
    async with RaftServiceClient.connect(addr, session=mode == "session") as client:
        committed: list[tuple[int, bool | None]] = []

        async def send(*numbers: int) -> None:
            commands = [b"%d" % number for number in numbers]
            outcomes = await client.propose_many(commands, timeout=DEADLINE_S, return_exceptions=True)
            for number, outcome in zip(numbers, outcomes):
                assert isinstance(outcome, (bytes, RaftTimeout)), repr(outcome)
                committed.append((number, True if isinstance(outcome, bytes) else outcome.committed))

        await asyncio.gather(*(send(number, number + BATCHES) for number in range(int(first), int(first) + BATCHES)))
        await client.propose(b"-1", timeout=None)
        applied = json.loads(await client.query(b"", timeout=None))
        print(json.dumps({"committed": committed, "applied": applied}))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
