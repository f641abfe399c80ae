"""A node whose class takes many models. Its last argument is the process's limit on memory, in MiB."""

import asyncio
import json
import resource
import sys

from pydantic import BaseModel

from raftify_ffi import Config, Raft, Replicated, command, query


class Reading(BaseModel):
    t: int
    v: int


class Meter(Replicated):
    readings: int = 0

    @command
    def add(self, readings: list[Reading]) -> int:
        self.readings += len(readings)
        return self.readings

    @query
    def count(self) -> int:
        return self.readings


async def main() -> None:
    node_id = int(sys.argv[1])
    peers = {int(key): addr for key, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    async with Raft.build(node_id, peers[node_id], Meter(), config, peers=peers) as raft:
        await raft.wait()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (int(sys.argv[4]) << 20,) * 2)
    asyncio.run(main())
