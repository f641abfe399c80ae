"""Makes the leader slow, and measures the share of their writes that clients have 10 s later."""

import asyncio
import itertools
import os
import signal
from contextlib import AsyncExitStack
from dataclasses import dataclass
from enum import Enum
from time import monotonic

from .degraded.cases import Figure, Options, run_cases
from .degraded.clusters import SIZE, SYSTEMS, Setup, delay_syncs, running
from .degraded.narrow_links import NarrowLinks
from .degraded.node import stall_file
from .degraded.writers import Outcome, Writer, connect
from .report import Report
from .services import Service

VALUE_BYTES = 2000
WRITE_INTERVAL_S = 0.1
#: Without it, a late client would fit a second write into each moment in which the leader works.
MIN_PAUSE_S = 0.05
BASELINE_S = 3
#: The time that a cluster has to replace its leader, before the measurement starts.
GRACE_S = 10
SLOW_SYNC_S = 0.2
FROZEN_S, THAWED_S = 0.7, 0.05
QUICK_CASES = ["class-disk", "etcd-disk"]


class Fault(Enum):
    NONE = "healthy"
    LARGE_PACKETS = "packets"
    SLOW_DISK = "disk"
    MOSTLY_FROZEN = "frozen"
    STALLING_LOOP = "loop"


async def keep_writing(writer: Writer, acknowledged: list[float]) -> None:
    while True:
        began = monotonic()
        # A new value each time, because SQL replicates only what has changed.
        if await writer.write(os.urandom(VALUE_BYTES // 2).hex()) is Outcome.SUCCEEDED:
            acknowledged.append(monotonic())
        await asyncio.sleep(max(MIN_PAUSE_S, began + WRITE_INTERVAL_S - monotonic()))


async def keep_freezing(service: Service, node_id: int) -> None:
    process = service.processes[node_id]
    while True:
        process.send_signal(signal.SIGSTOP)
        try:
            await asyncio.sleep(FROZEN_S)
        finally:
            process.send_signal(signal.SIGCONT)
        await asyncio.sleep(THAWED_S)


async def measure_rate(acknowledged: list[float], seconds: float) -> float:
    began = monotonic()
    await asyncio.sleep(seconds)
    return sum(moment > began for moment in acknowledged) / (monotonic() - began)


@dataclass(frozen=True)
class SlowLeader:
    system: str
    fault: Fault
    seconds: int

    def __call__(self, name: str) -> list[Figure]:
        links = NarrowLinks(SIZE) if self.fault is Fault.LARGE_PACKETS else None
        setup = Setup(self.system, name, has_slow_syncs=self.fault is Fault.SLOW_DISK, links=links)
        with running(setup) as service:
            return asyncio.run(self._measure(service, setup, service.agreed_leader()))

    async def _inject(self, service: Service, setup: Setup, leader: int) -> None:
        match self.fault:
            case Fault.LARGE_PACKETS:
                setup.links.faulty = leader
            case Fault.SLOW_DISK:
                delay_syncs(service, leader, SLOW_SYNC_S)
            case Fault.MOSTLY_FROZEN:
                await keep_freezing(service, leader)
            case Fault.STALLING_LOOP:
                (service.directory / stall_file(leader)).touch()

    async def _measure(self, service: Service, setup: Setup, leader: int) -> list[Figure]:
        follower = service.other_than(leader)
        acknowledged: list[float] = []

        async with AsyncExitStack() as stack:
            observer = await connect(stack, self.system, service, follower)
            writers = [await connect(stack, self.system, service, first) for first in service.ports]
            term = await observer.term()
            tasks = [asyncio.create_task(keep_writing(writer, acknowledged)) for writer in writers]
            before = await measure_rate(acknowledged, BASELINE_S)

            tasks.append(asyncio.create_task(self._inject(service, setup, leader)))
            during = await measure_rate(acknowledged, GRACE_S)
            after = await measure_rate(acknowledged, self.seconds)
            elections = await observer.term() - term

            for task in tasks:
                if not task.cancel():
                    task.result()  # raises its error, if any
            await asyncio.wait(tasks)

        return [
            Figure("before the fault", before, "writes/s"),
            Figure(f"writes kept in the first {GRACE_S} s", 100 * during / before, "%"),
            Figure(f"writes kept after {GRACE_S} s", 100 * after / before, "%", above=90),
            Figure("elections", elections, below=0 if self.fault is Fault.NONE else None),
        ]


def run(report: Report, quick: bool, options: Options) -> None:
    seconds = options.seconds or (4 if quick else 20)
    cases = {
        f"{system}-{fault.value}": SlowLeader(system, fault, seconds)
        for fault, system in itertools.product(Fault, SYSTEMS)
        if (system, fault) != ("etcd", Fault.STALLING_LOOP)  # it hosts no application
    }
    run_cases(report, cases, QUICK_CASES if quick else ["*"], options)
