"""A distributed lock service on three nodes. This script either starts a node or runs a program under a lock:

    python locks.py 1                           # node 1; likewise 2 and 3
    python locks.py backup ./backup.sh /home    # runs ./backup.sh while holding the lock "backup"

The program gets its fencing token in the environment variable `TOKEN`, and should send it with every write. The
protected resource must reject tokens lower than the highest it has seen, because a paused process may not know that
its lease has expired.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Annotated
from uuid import uuid4

from msgspec import Meta

from raftify_ffi import Config, Datastore, RaftError, RaftServiceClient, RaftTimeout, Table, command, run

NODES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


class Locks(Datastore):
    #: Maps lock name -> owner -> (fencing token, lease expiry time). The first owner holds the lock, and the others
    #: wait in FIFO order.
    queues: Table[str, dict[str, tuple[int, float]]]

    @command
    def claim(self, name: str, owner: str, ttl: Annotated[float, Meta(gt=0, le=3600)]) -> int | None:
        """Claims the lock for the next few seconds, or renews the claim. Returns the fencing token if the owner
        holds the lock, or None if it must wait."""
        queue = self.queues.setdefault(name, {})
        for late in [one for one, (_, until) in queue.items() if until <= self.raft.now and one != owner]:
            del queue[late]
        token, _ = queue.get(owner, (self.raft.index, 0.0))  # later claims get higher tokens
        queue[owner] = token, self.raft.now + ttl
        return token if next(iter(queue)) == owner else None

    @command
    def release(self, name: str, owner: str) -> None:
        queue = self.queues.get(name, {})
        queue.pop(owner, None)
        if not queue:
            self.queues.pop(name, None)


async def locked[T](client: RaftServiceClient, name: str, work: Callable[[int], Awaitable[T]], ttl: float = 10.0) -> T:
    """Waits for the lock, and returns what `work(token)` returns. If the lock is lost, cancels the work and raises
    `TimeoutError`."""
    owner = uuid4().hex  # unique per attempt, so that no process inherits a dead holder's lock

    async def keep(token: int, sent: float) -> None:
        while True:
            await asyncio.sleep(ttl / 3)
            before, sent = sent, time.monotonic()
            # The lease is valid for ttl seconds from when the previous claim was sent. Time out the renewal by then.
            if await client.within(max(0.0, before + ttl - sent)).call(Locks.claim, name, owner, ttl) != token:
                raise TimeoutError(f"the lock {name} has passed to somebody else")

    tasks: list[asyncio.Future[T] | asyncio.Future[None]] = []
    try:
        token = None
        while token is None:
            sent = time.monotonic()
            with suppress(RaftTimeout):  # keep waiting while there is no leader
                token = await client.within(ttl / 2).call(Locks.claim, name, owner, ttl)
            if token is None:
                await asyncio.sleep(ttl / 20)
        body, keeper = asyncio.ensure_future(work(token)), asyncio.ensure_future(keep(token, sent))
        tasks += body, keeper
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if not body.done():
            keeper.result()  # raises the reason
        return body.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)  # wait for the work to stop before releasing the lock
        with suppress(RaftError):  # if the release fails, the lease expires anyway
            await client.call(Locks.release, name, owner)


async def run_locked(name: str, program: list[str]) -> int:
    async def work(token: int) -> int:
        environment = {**os.environ, "TOKEN": str(token)}
        process = await asyncio.create_subprocess_exec(*program, env=environment, start_new_session=True)
        try:
            return await process.wait()
        except asyncio.CancelledError:
            os.killpg(process.pid, signal.SIGKILL)  # kill its child processes too
            await process.wait()
            raise

    async with RaftServiceClient.connect(*NODES.values()) as client:
        return await locked(client, name, work)


if __name__ == "__main__":
    if len(sys.argv) > 2:
        try:
            sys.exit(asyncio.run(run_locked(sys.argv[1], sys.argv[2:])))
        except TimeoutError as error:
            sys.exit(f"lost the lock {sys.argv[1]}: {error}")
    run(Locks(), nodes=NODES, node_id=int(sys.argv[1]), config=Config(log_dir="logs/locks"))
