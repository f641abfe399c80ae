"""A client that writes continuously to a kit or SQL cluster. It may only use names that the previous release has.

older_load.py kit|sql NAME ADDRESS...

For each line of its standard input it waits until every kind of write has succeeded several more times, and prints
`progress`. At the end of its input it prints `results` and all acknowledged writes as JSON. Any error ends it.
"""

import asyncio
import itertools
import json
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from raftify_ffi import RaftServiceClient, kit

TIMEOUT_S = 90.0
#: The tasks for each kind of write. Concurrent writes share batches.
TASKS = 2
WRITES_PER_STEP = 6
PAUSE_S = 0.02

#: Takes a unique key, writes, and returns what the cluster answered.
Write = Callable[[str], Awaitable[Any]]


def kit_writes(client: RaftServiceClient) -> dict[str, Write]:
    shared = kit.on(client).within(TIMEOUT_S)

    async def process_job(key: str) -> Any:
        await shared.queue("jobs").put(key)
        job = await shared.queue("jobs").take(lease=TIMEOUT_S)
        assert await job.done()
        return job.value

    async def increment_under_lock(_: str) -> Any:
        async with shared.lock("guard", ttl=TIMEOUT_S) as token:
            count = await shared.dict("guarded").get("count", 0) + 1
            await shared.dict("guarded").set("count", count)
            return [count, token]

    return {
        "counter": lambda _: shared.counter("total").add(1),
        "dict": lambda key: shared.dict("keys").set(key, key.upper()),
        "queue": process_job,
        "lock": increment_under_lock,
    }


def sql_writes(client: RaftServiceClient) -> dict[str, Write]:
    database = kit.SqliteStore.on(client)

    async def insert(key: str) -> Any:
        statement = "INSERT INTO events (key, drawn) VALUES (?, random()) RETURNING id, drawn"
        return (await database.execute(statement, [key], timeout=TIMEOUT_S))[0]

    async def transaction(key: str) -> Any:
        statements = [
            "UPDATE total SET count = count + 1 RETURNING count",
            ("INSERT INTO ledger SELECT count, ? FROM total", [key]),
        ]
        return (await database.transaction(statements, timeout=TIMEOUT_S))[0][0][0]

    return {"insert": insert, "transaction": transaction}


async def main(service: str, name: str, *addrs: str) -> None:
    async with RaftServiceClient.connect(*addrs) as client:
        writes = {"kit": kit_writes, "sql": sql_writes}[service](client)
        results: dict[str, dict[str, Any]] = {kind: {} for kind in writes}
        keys = (f"{name}-{number}" for number in itertools.count())
        stop = asyncio.Event()

        async def keep_writing(kind: str) -> None:
            while not stop.is_set():
                key = next(keys)
                results[kind][key] = await writes[kind](key)
                await asyncio.sleep(PAUSE_S)

        async def follow_input() -> None:
            lines = asyncio.StreamReader()
            await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
            while await lines.readline():
                goals = {kind: len(done) + WRITES_PER_STEP for kind, done in results.items()}
                while any(len(results[kind]) < goal for kind, goal in goals.items()):
                    await asyncio.sleep(PAUSE_S)
                print("progress", flush=True)
            stop.set()

        await asyncio.gather(follow_input(), *(keep_writing(kind) for kind in writes for _ in range(TASKS)))
        print("results", json.dumps(results), flush=True)


asyncio.run(main(*sys.argv[1:]))
