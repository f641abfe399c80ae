"""A byte store with costly commands, which also runs on the previous release.

A query blocks the event loop while the file `block-ID` exists.
"""

import asyncio
import json
import os
import sys
import time

from raftify_ffi import run

COST_S = 0.02


class Numbers:
    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def apply(self, command: bytes) -> bytes:
        await asyncio.sleep(COST_S)
        self.numbers.append(int(command))
        return b""

    def query(self, query: bytes) -> bytes:
        while os.path.exists(f"block-{sys.argv[1]}"):
            time.sleep(0.01)
        return self.snapshot()

    def snapshot(self) -> bytes:
        return json.dumps(self.numbers).encode()

    def restore(self, data: bytes) -> None:
        self.numbers = json.loads(data)


if __name__ == "__main__":
    nodes = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Numbers(), nodes=nodes, node_id=int(sys.argv[1]))
