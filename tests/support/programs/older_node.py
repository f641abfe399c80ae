"""A node that numbers its commands, and stops on SIGTERM. It may only use names that the previous release has.

older_node.py ID PEERS SETTINGS
"""

import asyncio
import json
import signal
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
        return self.snapshot()


async def main() -> None:
    node_id = int(sys.argv[1])
    peers = {int(number): addr for number, addr in json.loads(sys.argv[2]).items()}
    settings = json.loads(sys.argv[3])
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Raft.build(node_id, peers[node_id], Numbered(), Config.from_dict(settings), peers):
        await stop.wait()


asyncio.run(main())
