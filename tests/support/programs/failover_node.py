"""A node that counts its commands, and whose election timer never fires during a test.

    failover_node.py ID PEERS TLS

It prints `connected` once it reaches all peers. On its standard input, `campaign` starts the first election, and `call`
makes a proposal and a read and prints their outcomes.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys

from raftify_ffi import Config, NotLeader, Raft, RaftError
from raftify_ffi._legacy.messages import Message, MessageType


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
    node_id, tls = int(sys.argv[1]), json.loads(sys.argv[3])
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict({"log_dir": ".", "tick_interval": 1, "raft_config": {"election_tick": 600}, "tls": tls})
    async with Raft.build(node_id, peers[node_id], Counter(), config, peers) as raft:
        while not all(peer.connected for peer in raft.status.peers.values()):
            await asyncio.sleep(0.02)
        print("connected", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            if line == "campaign\n":
                await raft._send_message(Message(MessageType.MsgTimeoutNow, to=1, from_=2, term=raft.status.term), 30)
            else:
                await call(raft)


asyncio.run(main())
