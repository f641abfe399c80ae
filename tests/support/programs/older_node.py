"""A node that numbers its commands, written for the release 6caa62d: it may use no later name. It says `up`, and ends in order with its
standard input.

older_node.py ID DIRECTORY PEERS
"""

from __future__ import annotations

import asyncio
import json
import sys

from raftify_ffi import Config, Raft


class Numbered:
    def __init__(self) -> None:
        self.count = 0

    def apply(self, command: bytes) -> bytes:
        self.count += 1
        return b"%d %s" % (self.count, command)

    def snapshot(self) -> bytes:
        return b"%d" % self.count

    def restore(self, snapshot: bytes) -> None:
        self.count = int(snapshot)

    def state_digest(self) -> bytes:
        """Older releases ignore this method."""
        return self.snapshot()


async def main() -> None:
    node_id, directory = int(sys.argv[1]), sys.argv[2]
    peers = {int(number): addr for number, addr in json.loads(sys.argv[3]).items()}
    async with Raft.build(node_id, peers[node_id], Numbered(), Config(log_dir=directory), peers):
        print("up", flush=True)
        await asyncio.to_thread(sys.stdin.read)


asyncio.run(main())
