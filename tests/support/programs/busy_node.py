"""A node with the default timeouts and costly commands. Its event loop stalls while the file `stall-ID` exists."""

import asyncio
import json
import os
import sys
import time

from raftify_ffi import Config, Raft, Replicated, command, query, run


class Work(Replicated):
    rows: dict[int, str]

    def __init__(self) -> None:
        self.rows = {}

    @command
    def fill(self, count: int) -> None:
        self.rows = {number: f"row {number}" * 10 for number in range(count)}

    @command
    def take(self, seconds: float) -> None:
        time.sleep(seconds)

    @query
    def count(self) -> int:
        return len(self.rows)


def stall_if_asked(node_id: int) -> None:
    if os.path.exists(f"stall-{node_id}"):
        time.sleep(0.5)


async def application(raft: Raft[Work]) -> None:
    while True:
        await asyncio.sleep(0.025)
        stall_if_asked(raft.node_id)


if __name__ == "__main__":
    nodes = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Work(), nodes=nodes, node_id=int(sys.argv[1]), config=Config(snapshot_entries=500), main=application)
