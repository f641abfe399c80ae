"""A job queue on three nodes. Start each with `python jobs.py ID`, where ID is 1, 2 or 3.

Producers and workers connect as clients:

    async with RaftServiceClient.connect(*jobs.NODES.values()) as client:
        await client.call(Jobs.put, "resize cat.jpg")
        await jobs.work(client, resize)     # runs forever; `resize` is your job handler

Delivery is at least once, so handlers should be idempotent. If a worker crashes, raises or outlasts its lease, the job
is retried after the lease expires, for up to five attempts in total.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable

from raftify_ffi import Config, RaftServiceClient, Replicated, command, run

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


class Jobs(Replicated):
    #: Maps a lease id to (job, time at which it becomes available to workers, number of attempts).
    jobs: dict[int, tuple[str, float, int]]

    def __init__(self) -> None:
        self.jobs = {}

    @command
    def put(self, job: str) -> None:
        self.jobs[self.raft.index] = job, 0.0, 0

    @command
    def take(self, seconds: float) -> tuple[int, str] | None:
        """Returns a lease and its job, or None if there is nothing to do."""
        for lease, (job, free, taken) in self.jobs.items():
            if free <= self.raft.now and taken < 5:
                del self.jobs[lease]  # invalidate the previous lease
                self.jobs[self.raft.index] = job, self.raft.now + seconds, taken + 1
                return self.raft.index, job
        return None

    @command
    def done(self, lease: int) -> bool:
        """Returns False if another worker has taken the job since."""
        return self.jobs.pop(lease, None) is not None


async def work(client: RaftServiceClient, do: Callable[[str], Awaitable[object]], seconds: float = 60.0) -> None:
    while True:
        if taken := await client.within(None).call(Jobs.take, seconds):
            await do(taken[1])
            await client.within(None).call(Jobs.done, taken[0])
        else:
            await asyncio.sleep(1.0)


if __name__ == "__main__":
    run(Jobs(), nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/jobs"))
