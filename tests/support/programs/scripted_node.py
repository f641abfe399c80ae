"""A counter whose commands a test can delay or fail. Its arguments come from `harness.script`."""

import asyncio
import json
import sys
from pathlib import Path

from raftify_ffi import Config, Refused, run


class Counter:
    def __init__(self) -> None:
        self.count = 0

    async def apply(self, command: bytes) -> bytes:
        verb, _, argument = command.decode().partition(" ")
        if verb == "refuse":
            raise Refused("two\nlines", code=argument)
        if verb == "slow":
            await asyncio.sleep(0.04)
        if verb == "hold":  # creates a file, and waits until the test removes it
            Path(argument).touch()
            while Path(argument).exists():
                await asyncio.sleep(0.01)

        self.count += 1
        return command

    def query(self, query: bytes) -> bytes:
        return self.snapshot()

    def snapshot(self) -> bytes:
        return str(self.count).encode()

    def restore(self, data: bytes) -> None:
        self.count = int(data)


peers = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
run(Counter(), node_id=int(sys.argv[1]), nodes=peers, config=Config.from_dict(json.loads(sys.argv[3])))
