"""The `memory` workload: the resident memory that `raftify_cli serve` needs for each of many small items."""

from __future__ import annotations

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


async def put_jobs(shared: kit.Shared, numbers: range, **options: Any) -> None:
    queue = shared.queue("jobs")
    await asyncio.gather(*(queue.put(VALUE, **options) for _ in numbers))


ITEMS = [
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


def measure(count: int) -> None:
    print(f"\nbytes of memory for each of {count:,} items, with values of {len(VALUE)} characters\n")
    print("| item | running | restored | goal |\n|---|---:|---:|---:|", flush=True)
    for item in ITEMS:
        running, restored = asyncio.run(bytes_per_item(item, count))
        print(f"| {item.name} | {running:.0f} | {restored:.0f} | {item.goal or ''} |", flush=True)
