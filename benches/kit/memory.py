"""The `memory` workload: the resident memory that `raftify_cli serve` needs for each of many small items."""

import asyncio
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from cluster import DATA, START_TIMEOUT
from turns import free_pairs

from raftify_ffi import kit

#: How many items are written concurrently.
BATCH_ITEMS = 1000
VALUE = "v" * 20
#: How long a node is left alone before its memory is read, so that a snapshot in progress can end.
SETTLE_S = 2.0


class Item(NamedTuple):
    name: str
    #: Stores the items with these numbers.
    add: Callable[[kit.Shared, range], Awaitable[object]]
    #: The most bytes that an item should take.
    goal: int | None
    #: For a key, the options of the `SET` that stores it in Redis.
    redis_options: str | None = None


async def put_jobs(shared: kit.Shared, numbers: range, **options: Any) -> None:
    queue = shared.queue("jobs")
    await asyncio.gather(*(queue.put(VALUE, **options) for _ in numbers))


def keys_of(numbers: range) -> list[str]:
    return [f"user:{number:08}" for number in numbers]


async def set_keys(shared: kit.Shared, numbers: range, **options: Any) -> None:
    await shared.dict("users").update(dict.fromkeys(keys_of(numbers), VALUE), **options)


ITEMS = [
    Item("a key", set_keys, 220, ""),
    Item("a key with a TTL", partial(set_keys, ttl="1d"), None, " EX 86400"),
    Item("a waiting job", put_jobs, 200),
    Item("a delayed job", partial(put_jobs, delay="1d"), 200),
]


def resident_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmRSS"))


@asynccontextmanager
async def serving(directory: Path, addr: str) -> AsyncIterator[tuple[kit.Shared, Callable[[], Awaitable[int]]]]:
    """Runs a node. Yields a client, and a function that reads the node's memory."""
    command = [sys.executable, "-m", "raftify_ffi.cli", "serve", "--id", "1", "--peers", f"1={addr}"]
    node = await asyncio.create_subprocess_exec(
        *command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )

    async def memory() -> int:
        await asyncio.sleep(SETTLE_S)
        return resident_bytes(node.pid)

    try:
        async with kit.connect(addr) as connected:
            shared = connected.within(START_TIMEOUT)
            await shared.counter("starts").add()
            yield shared, memory
    finally:
        node.terminate()  # it takes a snapshot, which the next start restores
        await node.wait()


async def bytes_per_item(item: Item, count: int) -> tuple[float, float]:
    """Returns the figures of the running node, and of the same node after a restart."""
    directory, addr = DATA / "memory", f"127.0.0.1:{free_pairs(1)[0]}"
    directory.mkdir(parents=True)
    try:
        async with serving(directory, addr) as (shared, memory):
            empty = await memory()
            for first in range(0, count, BATCH_ITEMS):
                await item.add(shared, range(first, min(first + BATCH_ITEMS, count)))
            running = await memory()
        async with serving(directory, addr) as (_, memory):
            return (running - empty) / count, (await memory() - empty) / count
    finally:
        shutil.rmtree(directory)


async def bytes_per_redis_key(options: str, count: int) -> float:
    """Returns the same figure for a running Redis server."""
    port = free_pairs(1)[0]
    arguments = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(DATA), "--save", ""]
    server = await asyncio.create_subprocess_exec("redis-server", *arguments, stdout=subprocess.PIPE)
    try:
        while b"Ready to accept connections" not in (line := await server.stdout.readline()):
            if not line:
                raise RuntimeError("redis-server did not start")
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        empty = resident_bytes(server.pid)
        for first in range(0, count, BATCH_ITEMS):
            keys = keys_of(range(first, min(first + BATCH_ITEMS, count)))
            writer.write("".join(f"SET {key} {VALUE}{options}\r\n" for key in keys).encode())
            for _ in keys:
                if (reply := await reader.readline()) != b"+OK\r\n":
                    raise RuntimeError(f"Redis replied {reply!r}")
        writer.close()
        await asyncio.sleep(SETTLE_S)
        return (resident_bytes(server.pid) - empty) / count
    finally:
        server.terminate()
        await server.wait()


def measure(count: int) -> None:
    print(f"\nbytes of memory for each of {count:,} items, with values of {len(VALUE)} characters\n")
    print("| item | running | restored | goal | Redis |\n|---|---:|---:|---:|---:|", flush=True)
    for item in ITEMS:
        running, restored = asyncio.run(bytes_per_item(item, count))
        redis = ""
        if item.redis_options is not None and shutil.which("redis-server"):
            redis = f"{asyncio.run(bytes_per_redis_key(item.redis_options, count)):.0f}"
        print(f"| {item.name} | {running:.0f} | {restored:.0f} | {item.goal or ''} | {redis} |", flush=True)
