"""`make bench BENCH=--queries`: a datastore's writes beside a report and beside watches, and a member's queries.

Everything runs on the leader of three nodes. They run this file, so it uses only names that the previous release has too.
"""

import asyncio
import itertools
import shutil
import statistics
import time
from contextlib import ExitStack
from typing import Any

import datastore_rows
from cluster import DATA
from datastore_rows import CALLS, PYTHONS, IndexedShop, cell, figures_of
from datastores import INFLIGHT, ROUNDS, Nodes, serve
from orders import Order

from raftify_ffi import Raft, query

REPORT_S = 3.0
REPORTS = 4
WRITE_INTERVAL_S = 0.02
WATCHES = 1000
#: The keys of the writes are below this.
FIRST_WATCHED_KEY = 1 << 30


class ReportingShop(IndexedShop):
    @query
    def get(self, key: int) -> Order | None:
        return self.orders.get(key)

    @query
    def report(self) -> int:
        ends, total = time.monotonic() + REPORT_S, 0
        while time.monotonic() < ends:
            total = sum(line.count for order in self.orders.values() for line in order.lines)
        return total


watches: list[asyncio.Task[None]] = []


async def answer(raft: Raft[Any], cls: Any, request: str) -> Any:
    match request.split():
        case ["reports"]:
            return await writes_beside_reports(raft)
        case ["watch", count]:
            await start_watches(raft, int(count))
        case ["plan", "get", start, stop]:
            datastore_rows.planned[:] = [(cls.get, key) for key in range(int(start), int(stop))]
        case _:
            return await datastore_rows.answer(raft, cls, request)
    return None


async def writes_beside_reports(raft: Raft[Any]) -> list[float]:
    """Returns the milliseconds of each write. They start at a fixed rate, and one that fails ends the benchmark."""

    async def report() -> None:
        for _ in range(REPORTS):
            await raft.call(ReportingShop.report)

    async def write(key: int, due: float) -> float:
        await raft.call(ReportingShop.edit, key)
        return (time.monotonic() - due) * 1000

    reports, writes, begun = asyncio.create_task(report()), [], time.monotonic()
    for number in itertools.count():
        due = begun + number * WRITE_INTERVAL_S
        await asyncio.sleep(due - time.monotonic())
        if reports.done():
            break
        writes.append(asyncio.create_task(write(number % CALLS, due)))
    await reports
    return await asyncio.gather(*writes)


async def start_watches(raft: Raft[Any], count: int) -> None:
    async def follow(results: Any) -> None:
        async for _ in results:
            raise SystemExit("bench: a watched row has changed, so the figures do not count")

    for key in range(FIRST_WATCHED_KEY, FIRST_WATCHED_KEY + count):
        await anext(results := raft.watch(ReportingShop.get, key))
        watches.append(asyncio.create_task(follow(results)))
    await asyncio.sleep(1)


def measure_reports(nodes: Nodes) -> None:
    times = nodes.ask(nodes.leader, "reports")
    median, worst = statistics.median(times), statistics.quantiles(times, n=100)[-1]
    print(
        f"{len(times)} writes beside reports of {REPORT_S:g} s: median {median:.0f} ms, 99th percentile {worst:.0f} ms"
    )


def measure_watches(nodes: Nodes) -> None:
    """Compares the nodes with a second cluster that has the watches."""
    with ExitStack() as stack:
        watched = Nodes(ReportingShop.__name__, stack, __file__)
        for turn in range(ROUNDS):
            figures_of(watched, "store", turn)
        watched.ask(watched.leader, f"watch {WATCHES}")
        turns = [[figures_of(one, "edit", turn)[1] for one in (watched, nodes)] for turn in range(ROUNDS)]
    ratio = statistics.median(with_watches / without for with_watches, without in turns)
    print(f"the leader's CPU time for a write with {WATCHES:,} watches of other keys, as a ratio to none: {ratio:.2f}")


def measure() -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        clusters = [Nodes(ReportingShop.__name__, stack, __file__, python) for python in PYTHONS]
        for nodes, turn in itertools.product(clusters, range(ROUNDS)):
            figures_of(nodes, "store", turn)

        turns = [[figures_of(nodes, "get", turn)[0] for nodes in clusters] for turn in range(ROUNDS)]
        print(
            f"\na member's queries a second with {INFLIGHT} in flight, and their ratio to BENCH_OLDER_PYTHON: {cell(turns)}"
        )
        measure_watches(clusters[0])
        measure_reports(clusters[0])


if __name__ == "__main__":
    asyncio.run(serve(ReportingShop, answer))
