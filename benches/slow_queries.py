"""Measures a node beside queries that compute for 20 ms each, with and without the limits of `thread_limit.py`.

The limits are worth keeping as long as they shorten the times in the last three columns, and finish as many queries.
"""

import argparse
import asyncio
import itertools
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from unittest.mock import patch

from builds import require_optimised_build
from turns import positive

from raftify_ffi import Config, Raft, RaftServiceClient, Replicated, command, query
from raftify_ffi._apply.thread_limit import ThreadLimit

REPORT_CPU_S = 0.02
PROBE_INTERVAL_S = 0.03
#: For each load: its numbers of callers and watches, and the method of `ThreadLimit` that turns on its limit.
LOADS = {
    "50 callers": (50, 0, "slow_query_ended"),
    "7 watches": (0, 7, "rerun_is_slow"),
}


class Reports(Replicated):
    changes: int = 0

    @command
    def change(self) -> None:
        self.changes += 1

    @query
    def look_up(self, key: int) -> int:
        return key

    @query
    def report(self, key: int) -> int:
        ends = time.thread_time() + REPORT_CPU_S
        while time.thread_time() < ends:
            sum(range(2000))
        return self.changes


async def median_ms(call: Callable[[], Awaitable[object]], seconds: float) -> float:
    times: list[float] = []
    ends = time.monotonic() + seconds
    while not times or time.monotonic() < ends:
        begun = time.monotonic()
        await call()
        times.append(time.monotonic() - begun)
        await asyncio.sleep(PROBE_INTERVAL_S)
    return 1000 * statistics.median(times)


async def measure(directory: str, callers: int, watches: int, seconds: float) -> list[float]:
    """Returns the slow queries per second, and the times of a timer, a lookup and a command."""
    keys, results = itertools.count(), itertools.count()

    async def call() -> None:
        while True:
            await client.within(None).call(Reports.report, next(keys))
            next(results)

    async def watch() -> None:
        async for _ in client.watch(Reports.report, next(keys)):
            next(results)

    async with (
        Raft.build(1, "127.0.0.1:0", Reports(), Config(log_dir=directory)) as raft,
        RaftServiceClient.connect(raft.addr) as client,
    ):
        await raft.wait_for(ready=True, timeout=60)
        begun = time.monotonic()
        load = [asyncio.create_task(work()) for work in [call] * callers + [watch] * watches]
        times = await asyncio.gather(
            median_ms(lambda: asyncio.sleep(0.001), seconds),
            median_ms(lambda: raft.within(None).call(Reports.look_up, next(keys)), seconds),
            median_ms(lambda: raft.within(None).call(Reports.change), seconds),
        )
        rate = next(results) / (time.monotonic() - begun)

        for task in load:
            task.cancel()
        await asyncio.wait(load)
    return [rate, *times]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--secs", type=float, default=3.0, help="of each window")
    parser.add_argument("--windows", type=positive, default=3)
    args = parser.parse_args()

    print("| Load | Limit | Slow queries per second | A timer of 1 ms, ms | A lookup, ms | A command, ms |")
    print("|---|---|---|---|---|---|")
    for name, (callers, watches, method) in LOADS.items():
        windows: dict[str, list[list[float]]] = {"on": [], "off": []}
        for limit in args.windows * list(windows):
            switch = patch.object(ThreadLimit, method, lambda *_: None) if limit == "off" else nullcontext()
            with switch, tempfile.TemporaryDirectory() as directory:
                windows[limit].append(asyncio.run(measure(directory, callers, watches, args.secs)))

        for limit, figures in windows.items():
            medians = " | ".join(f"{statistics.median(column):.0f}" for column in zip(*figures))
            print(f"| {name} | {limit} | {medians} |", flush=True)


if __name__ == "__main__":
    require_optimised_build()
    main()
