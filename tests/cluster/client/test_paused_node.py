"""Clients use another member while their node is paused for a snapshot."""

import asyncio
from pathlib import Path

from raftify_ffi import Raft, RaftServiceClient
from support.harness import free_addrs, quick_config
from support.polling import TIMEOUT


class Counter:
    """A store whose snapshot blocks its commands and queries until `resume` is set."""

    def __init__(self) -> None:
        self.count = 0
        self.paused, self.resume = asyncio.Event(), asyncio.Event()

    def apply(self, command: bytes) -> bytes:
        self.count += 1
        return b"%d" % self.count

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.count

    async def snapshot(self) -> bytes:
        self.paused.set()
        await self.resume.wait()
        return b"%d" % self.count

    def restore(self, data: bytes) -> None:
        self.count = int(data)


async def test_clients_are_served_while_their_node_is_paused_even_if_it_leads(tmp_path: Path) -> None:
    peers = dict(enumerate(free_addrs(3), 1))
    rafts = [Raft.build(n, addr, Counter(), quick_config(tmp_path), peers=peers) for n, addr in peers.items()]
    try:
        await asyncio.gather(*(raft.run() for raft in rafts))
        for count, raft in enumerate(rafts):
            async with RaftServiceClient.connect(raft.addr, session=True) as client:
                await raft.wait_for(ready=True, timeout=TIMEOUT)
                assert await client.propose(b"", timeout=TIMEOUT) == b"%d" % (2 * count + 1)
                assert await client.query(b"", timeout=TIMEOUT) == b"%d" % (2 * count + 1)
                raft.store.paused.clear()  # the node has given up a snapshot while it started
                snapshot = asyncio.ensure_future(raft.snapshot())
                await raft.store.paused.wait()
                assert await client.query(b"", timeout=TIMEOUT) == b"%d" % (2 * count + 1)
                assert await client.propose(b"", timeout=TIMEOUT) == b"%d" % (2 * count + 2)
                assert raft.store.count == 2 * count + 1
                raft.store.resume.set()
                await snapshot
    finally:
        for raft in rafts:
            raft.store.resume.set()
        await asyncio.gather(*(raft.close() for raft in rafts))
