"""Stops the leader with SIGSTOP while a Python client writes, and measures the longest pause between two writes.

Unlike in `failover`, the leader's connections stay open, so only the election timeout reveals the failure.
"""

import itertools
import random
import signal
import statistics
import threading
import time
from dataclasses import dataclass

from .degraded.cases import Figure, Options, run_cases
from .degraded.clusters import Setup, running
from .failover import KILL_WITHIN_S
from .report import Report
from .services import Service

#: How long the client writes before each stop, so that it has settled on the new leader.
SETTLE_S = 0.5
#: A signal takes effect with a delay, so the client keeps writing for this long after it.
WRITE_ON_S = 0.1
WRITE_INTERVAL_S = 0.005
GOAL_ELECTION_TIMEOUTS = 1.5


def pause_after_a_stop(service: Service) -> float:
    leader = service.agreed_leader()
    survivor = service.other_than(leader)
    victim = service.processes[leader]
    service.write(survivor)

    delay = SETTLE_S + random.uniform(0, KILL_WITHIN_S)
    acknowledged = [time.perf_counter()]
    stops_at = acknowledged[0] + delay
    stopper = threading.Timer(delay, victim.send_signal, [signal.SIGSTOP])
    stopper.start()

    is_last = False
    while not is_last:
        time.sleep(WRITE_INTERVAL_S)
        is_last = not stopper.is_alive() and time.perf_counter() > stops_at + WRITE_ON_S
        service.write(survivor)
        acknowledged.append(time.perf_counter())

    victim.send_signal(signal.SIGCONT)
    return max(later - earlier for earlier, later in itertools.pairwise(acknowledged) if later > stops_at)


@dataclass(frozen=True)
class SilentLeader:
    system: str
    election_timeout: float
    stops: int

    def __call__(self, name: str) -> list[Figure]:
        with running(Setup(self.system, name, election_timeout=self.election_timeout)) as service:
            pauses = [pause_after_a_stop(service) for _ in range(self.stops)]
        goal = GOAL_ELECTION_TIMEOUTS * self.election_timeout
        return [
            Figure("election timeout", self.election_timeout, "s"),
            Figure("median pause", statistics.median(pauses), "s", below=goal),
            Figure("worst pause", max(pauses), "s"),
        ]


def run(report: Report, quick: bool, options: Options, election_timeout: float, stops: int | None) -> None:
    count = stops or (5 if quick else 100)
    cases = {f"{system}-silent": SilentLeader(system, election_timeout, count) for system in ("kit", "etcd")}
    run_cases(report, cases, ["*"], options)
