"""A node of the matrix of healthy clusters. It also runs on release 0.6.0.

Its application carries out an activity once the file `ACTIVITY-ID` exists, and prints that it does.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

from raftify_ffi import Config, LeadershipLost, Raft, Replicated, command, run

POLL_INTERVAL_S = 0.05
BUSY_STEP_S = 0.3
JOB_STEP_S = 0.1
SNAPSHOT_INTERVAL_S = 2
#: While this file exists, the commands of the history are costly.
REPLAY_FILE = "replay"


class Work(Replicated):
    """Its commands sleep, which leaves the cores to other clusters."""

    writes: int
    rows: dict[int, str]

    def __init__(self) -> None:
        self.writes = 0
        self.rows = {}

    @command
    def write(self, cost: float = 0.0) -> None:
        if cost:
            time.sleep(cost)
        self.writes += 1

    @command
    def history(self, cost: float, padding: bytes) -> None:
        """Is costly only in a replay, so that a long log takes little time to write."""
        if os.path.exists(REPLAY_FILE):
            time.sleep(cost)

    @command
    def fill(self, count: int) -> None:
        self.rows = {number: f"row {number}" * 10 for number in range(count)}


def block(seconds: float) -> None:
    time.sleep(seconds)


async def repeat(raft: Raft[Work], activity: str, step: Callable[[], Awaitable[None]]) -> None:
    while not os.path.exists(f"{activity}-{raft.node_id}"):
        await asyncio.sleep(POLL_INTERVAL_S)

    await step()
    print(f"running: {activity}", flush=True)
    while True:
        await step()


async def application(raft: Raft[Work]) -> None:
    async def be_busy() -> None:
        block(BUSY_STEP_S)
        await asyncio.sleep(0)

    async def take_snapshot() -> None:
        await raft.snapshot()
        await asyncio.sleep(SNAPSHOT_INTERVAL_S)

    async def run_job() -> None:
        with suppress(LeadershipLost):
            async with raft.leadership():
                print("running: job", flush=True)
                while True:
                    block(JOB_STEP_S)
                    await asyncio.sleep(0)

    await asyncio.gather(
        repeat(raft, "busy", be_busy), repeat(raft, "snapshots", take_snapshot), repeat(raft, "job", run_job)
    )


if __name__ == "__main__":
    nodes = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    config = Config.from_dict(json.loads(sys.argv[3]))
    run(Work(), nodes=nodes, node_id=int(sys.argv[1]), config=config, main=application)
