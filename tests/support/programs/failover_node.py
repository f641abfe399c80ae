"""A node that counts its commands. Its arguments come from `harness.script`.

For each line on its standard input, it makes a proposal and a read, and prints their outcomes.
"""

import asyncio
import contextlib
import json
import sys

from raftify_ffi import Config, NotLeader, Raft, RaftError


class Counter:
    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes) -> bytes:
        self.count += 1
        return self.snapshot()

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, snapshot: bytes) -> None:
        self.count = int(snapshot)


async def call(raft: Raft[Counter]) -> None:
    async def read() -> int:
        return await raft.read(lambda store: store.count, timeout=None)

    proposal, reading = asyncio.create_task(raft.propose(b"", timeout=None)), asyncio.create_task(read())
    await asyncio.sleep(0)
    # The node handles requests in order, so it has accepted both calls when it rejects this one.
    with contextlib.suppress(NotLeader):
        await raft.step_down()
    print("sent", flush=True)
    try:
        await proposal
        print("proposal: applied", flush=True)
    except RaftError as error:
        print(f"proposal: {type(error).__name__}, committed={error.committed}", flush=True)
    print("read:", await reading, flush=True)


async def main() -> None:
    node_id = int(sys.argv[1])
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    async with Raft.build(node_id, peers[node_id], Counter(), config, peers) as raft:
        while await asyncio.to_thread(sys.stdin.readline):
            await call(raft)


asyncio.run(main())
