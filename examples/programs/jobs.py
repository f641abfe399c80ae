"""Background jobs that commit with their rows. Start three nodes with `python jobs.py ID`, where ID is 1, 2 or 3.

Producers and workers connect as clients:

    async with RaftServiceClient.connect(*jobs.NODES.values()) as client:
        await client.call(Photos.upload, "cat.jpg")
        await jobs.work(client, resize)     # runs forever; `resize` is your job handler

A job runs at least once, so handlers should be idempotent. If a handler raises or its worker dies, the job is retried,
for up to five attempts in total.
"""

import sys
from collections.abc import Awaitable, Callable
from typing import Literal

from raftify_ffi import Config, Datastore, Outbox, RaftServiceClient, Table, command, kit, query, run

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}

type State = Literal["uploaded", "resized"]


class Photos(Datastore):
    states: Table[str, State]
    uploads: Outbox[str]  # its jobs go to the queue "uploads"

    @command
    def upload(self, name: str) -> None:
        self.states[name] = "uploaded"
        self.uploads.put(name)  # the row and the job are committed together

    @command
    def mark_resized(self, name: str) -> None:
        self.states[name] = "resized"

    @query
    def state(self, name: str) -> State | None:
        return self.states.get(name)


async def work(client: RaftServiceClient, resize: Callable[[str], Awaitable[object]], lease: float = 30.0) -> None:
    """Runs one job after another. If this worker dies, another gets its job after `lease` seconds."""

    async def do(name: str) -> None:
        await resize(name)
        await client.within(None).call(Photos.mark_resized, name)

    async with kit.on(client) as shared:
        await shared.queue("uploads", str).work(do, lease=lease)


if __name__ == "__main__":
    run(Photos(), nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/jobs"))
