"""Offers a cluster a multiple of its capacity, and then half of it. README.md defines the figures."""

import asyncio
import itertools
import math
import statistics
from contextlib import AsyncExitStack
from dataclasses import dataclass
from time import monotonic

from .degraded.cases import Figure, Options, run_cases
from .degraded.clusters import SIZE, SYSTEMS, Setup, delay_syncs, running
from .degraded.traffic import Traffic
from .degraded.writers import DEADLINE_S, Outcome, Writer, connect
from .report import Report
from .services import Service

CHEAP_S = 0.002
COSTLY_S = 0.04
#: The costs of successive writes. The length of the mix is coprime to `CLIENTS`, so each client sends both kinds.
MIXES = {"costly": [COSTLY_S], "cheap": [CHEAP_S], "mixed": [COSTLY_S] + [CHEAP_S] * 8}
CLIENTS = 20
#: The capacity is measured for this long, with this much work in flight.
CAPACITY_WINDOW_S = 2
CAPACITY_BACKLOG_S = 1
#: A cluster has recovered once every write of `RECOVERED_FOR_S` succeeds within `PROMPT_S`.
PROMPT_S = 1
RECOVERED_FOR_S = 2
RECOVERY_LIMIT_S = 8 * DEADLINE_S
LIGHT_WRITES_A_SECOND = 2
QUICK_CASES = ["class-costly-5x", "etcd-costly-5x"]


@dataclass(frozen=True)
class Load:
    multiple: int
    retries: int = 0
    #: Whether one client sends the whole load, beside a light one.
    has_light_client: bool = False


LOADS = {
    "2x": Load(2),
    "5x": Load(5),
    "2x-retries": Load(2, retries=2),
    "5x-retries": Load(5, retries=2),
    "light": Load(5, has_light_client=True),
}


async def measure_capacity(writers: list[Writer], costs: list[float]) -> float:
    """Returns the writes per second of callers that wait for their answers."""
    traffic = Traffic(writers, costs)
    mean_cost = statistics.mean(costs)
    began = monotonic()

    async def keep_writing() -> None:
        while monotonic() - began < CAPACITY_WINDOW_S:
            await traffic.write()

    await asyncio.gather(*(keep_writing() for _ in range(math.ceil(CAPACITY_BACKLOG_S / mean_cost))))
    ended = monotonic()
    return traffic.work_done(began, ended) / mean_cost / (ended - began)


async def measure_recovery(traffic: Traffic, rate: float) -> Figure:
    began = monotonic()
    while monotonic() - began < RECOVERY_LIMIT_S:
        await traffic.offer(rate, 1)
        bad = (one.began for one in reversed(traffic.attempts) if one.has_failed or one.seconds > PROMPT_S)
        last_bad = max(began, next(bad, began))
        if monotonic() - last_bad >= RECOVERED_FOR_S + PROMPT_S:
            return Figure("recovery", last_bad - began, "s", below=DEADLINE_S)
    return Figure("not recovered after", last_bad - began, "s", below=DEADLINE_S)


async def take_lock(writer: Writer, name: str) -> asyncio.Task[None]:
    """Returns a task that ends when the lock is lost."""
    is_held = asyncio.Event()
    holder = asyncio.create_task(writer.hold_lock(name, is_held))
    await asyncio.wait_for(is_held.wait(), 2 * DEADLINE_S)
    return holder


@dataclass(frozen=True)
class Overload:
    system: str
    costs: list[float]
    load: Load
    seconds: int

    def __call__(self, name: str) -> list[Figure]:
        # With this option, etcd commits its database for each write.
        options = ("--backend-batch-limit=1",)
        setup = Setup(self.system, name, has_slow_syncs=self.system == "etcd", etcd_options=options)
        with running(setup) as service:
            return asyncio.run(self._measure(service))

    async def _measure(self, service: Service) -> list[Figure]:
        async with AsyncExitStack() as stack:
            count = 2 if self.load.has_light_client else CLIENTS
            writers = [await connect(stack, self.system, service, number % SIZE + 1) for number in range(count)]
            if self.system == "etcd":
                for node_id in service.ports:
                    delay_syncs(service, node_id, self.costs[0] / 2)  # a commit has two syncs

            capacity = await measure_capacity(writers, self.costs)
            term = await writers[0].term()
            measure = self._light_beside_heavy if self.load.has_light_client else self._equal_clients
            figures = await measure(writers, capacity)
            elections = await writers[0].term() - term
        return [Figure("capacity", capacity, "writes/s"), *figures, Figure("elections", elections, below=0)]

    async def _equal_clients(self, writers: list[Writer], capacity: float) -> list[Figure]:
        traffic = Traffic(writers, self.costs, self.load.retries)
        offered = await traffic.offer(self.load.multiple * capacity, self.seconds)
        fell = monotonic()
        recovery = await measure_recovery(traffic, capacity / 2)
        await traffic.finish()

        # At twice the capacity, even an unbounded queue answers in time for the first two deadlines.
        window = self.seconds / 3
        possible_work = capacity * statistics.mean(self.costs) * window
        succeeded = traffic.work_done(fell - window, fell) / possible_work
        failures = [one for one in traffic.attempts if one.has_failed]
        unknown = sum(one.outcome is Outcome.UNKNOWN for one in failures) / max(len(failures), 1)
        last_failure = max([fell, *(one.ended for one in failures)])
        figures = [
            Figure("offered", offered / capacity, "x"),
            Figure("writes that succeed, of the capacity", 100 * succeeded, "%", above=80),
            Figure("failures with an unknown outcome", 100 * unknown, "%", below=1),
            Figure("last failure after the load fell", last_failure - fell, "s"),
            recovery,
        ]
        if retries := [one for one in traffic.attempts if one.is_retry]:
            figures.append(Figure("last retry after the load fell", retries[-1].began - fell, "s"))
        return figures

    async def _light_beside_heavy(self, writers: list[Writer], capacity: float) -> list[Figure]:
        holders = {}
        if self.system != "sql":  # it has no leases
            holders = {name: await take_lock(writer, name) for name, writer in zip(("light", "heavy"), writers)}

        light, heavy = (Traffic([writer], self.costs) for writer in writers)
        offered, _ = await asyncio.gather(
            heavy.offer(self.load.multiple * capacity, self.seconds),
            light.offer(LIGHT_WRITES_A_SECOND, self.seconds),
        )
        await asyncio.gather(light.finish(), heavy.finish())

        figures = [
            Figure("offered", offered / capacity, "x"),
            Figure("failures of the light client", sum(one.has_failed for one in light.attempts), below=0),
            Figure("its slowest answer", max(one.seconds for one in light.attempts), "s", below=PROMPT_S),
        ]
        for name, holder in holders.items():
            figures.append(Figure(f"locks lost by the {name} client", int(holder.done()), below=0))
            holder.cancel()
        await asyncio.gather(*holders.values(), return_exceptions=True)
        return figures


def run(report: Report, quick: bool, options: Options) -> None:
    seconds = options.seconds or 3 * DEADLINE_S
    cases = {
        f"{system}-{mix}-{load}": Overload(system, MIXES[mix], LOADS[load], seconds)
        for mix, load, system in itertools.product(MIXES, LOADS, SYSTEMS)
        if (system, mix) != ("etcd", "mixed")  # a slow disk gives all writes the same cost
    }
    run_cases(report, cases, QUICK_CASES if quick else ["*"], options)
