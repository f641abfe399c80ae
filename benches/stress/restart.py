"""Restarts three nodes with SIGTERM while a Python client writes, and measures the longest pause between two writes.

raftify_ffi and etcd run one after the other, with their default settings.
"""

import shutil
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field

from cluster import START_TIMEOUT, wait_until

from raftify_ffi import RaftError

from .report import Report
from .services import Etcd, Raftify, Service

#: How long the client writes undisturbed before each stop.
SETTLE_S = 0.25


class Writer:
    """A client that sends one write at a time during a `with` block."""

    def __init__(self, service: Service, through: int) -> None:
        #: The node that etcd's client talks to. It is never one that stops or catches up.
        self.through = through
        self.longest_pause = 0.0
        self.errors = 0
        self._service = service
        self._done = threading.Event()
        self._pool = ThreadPoolExecutor(1)

    def __enter__(self) -> Writer:
        self._service.write(self.through)
        self._writing = self._pool.submit(self._write)
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._pool.shutdown()
        self._writing.result()

    def _write(self) -> None:
        acknowledged = time.perf_counter()
        while not self._done.is_set():
            wait_until(self._attempt, START_TIMEOUT)
            now = time.perf_counter()
            self.longest_pause = max(self.longest_pause, now - acknowledged)
            acknowledged = now

    def _attempt(self) -> bool:
        try:
            self._service.write(self.through)
        except RaftError:
            self.errors += 1
            return False
        return True


@dataclass
class Rounds:
    """The longest pause of each round, and totals over all rounds."""

    pauses: list[float] = field(default_factory=list)
    errors: int = 0
    #: In how many rounds a node was still behind when the next one got its signal.
    overlaps: int = 0

    def add(self, writer: Writer) -> None:
        self.pauses.append(writer.longest_pause)
        self.errors += writer.errors


def newest_index(service: Service) -> int:
    indexes: list[int] = []

    def is_known() -> bool:
        indexes.extend(map(service.applied_index, service.ports))
        return any(indexes)

    wait_until(is_known, START_TIMEOUT)
    return max(indexes)


def start_again(service: Service, node_id: int) -> None:
    """Starts a stopping node once it has exited, and waits until all nodes have caught up."""
    service.wait_for_exit(node_id)
    target = newest_index(service)
    service.start(node_id)
    wait_until(lambda: min(map(service.applied_index, service.ports)) >= target, START_TIMEOUT, every=0.1)


def restart_each(service: Service, rounds: Rounds) -> None:
    """Restarts every node, each after the previous one has caught up."""
    with Writer(service, service.agreed_leader()) as writer:
        for node_id in service.ports:
            writer.through = service.other_than(node_id)
            time.sleep(SETTLE_S)
            service.terminate(node_id)
            start_again(service, node_id)
    rounds.add(writer)


def restart_during_catch_up(service: Service, rounds: Rounds, backlog: int, stops_leader: bool) -> None:
    """A follower misses `backlog` writes. The next node stops as soon as that follower has reconnected."""
    leader = service.agreed_leader()
    lagging = service.other_than(leader)
    service.terminate(lagging)
    service.wait_for_exit(lagging)
    service.fill(leader, backlog)

    missed_index = newest_index(service)
    stopping = leader if stops_leader else service.other_than(lagging, leader)
    with Writer(service, service.other_than(lagging, stopping)) as writer:
        time.sleep(SETTLE_S)
        service.start(lagging)
        wait_until(lambda: service.is_fully_connected(leader), START_TIMEOUT)
        service.terminate(stopping)
        rounds.overlaps += service.applied_index(lagging) < missed_index
        start_again(service, stopping)
    rounds.add(writer)


def measure(service: Service, count: int, backlog: int) -> tuple[Rounds, Rounds]:
    """Returns the rounds that wait for each node to catch up, and the rounds that do not."""
    waiting = Rounds()
    overlapping = Rounds()
    with closing(service):
        for node_id in service.ports:
            service.start(node_id)
        for _ in range(count):
            restart_each(service, waiting)
        for number in range(count):
            restart_during_catch_up(service, overlapping, backlog, stops_leader=number % 2 == 0)
    return waiting, overlapping


def compare(report: Report, name: str, ours: Rounds, etcd: Rounds | None) -> None:
    for label, summary in (("median", statistics.median), ("worst", max)):
        report.figure(name, f"{label} pause", 1000 * summary(ours.pauses), "ms")
        if etcd:
            report.figure(name, f"{label} pause of etcd", 1000 * summary(etcd.pauses), "ms")
            report.figure(
                name, f"{label} pause, relative to etcd", summary(ours.pauses) / summary(etcd.pauses), below=1
            )
    report.figure(name, "failed writes", ours.errors, below=0)
    report.series("restart", f"raftify_ffi, {name}", ours.pauses)
    report.series("restart", f"etcd, {name}", etcd and etcd.pauses)


def run(report: Report, quick: bool) -> None:
    count = 2 if quick else 4
    backlog = 2_000 if quick else 20_000
    etcd_waiting = etcd_overlapping = None
    if shutil.which("etcd"):
        etcd_waiting, etcd_overlapping = measure(Etcd(3, tls=False), count, backlog)
    else:
        print("bench: etcd is not installed, so restarts are measured without it", file=sys.stderr)
    waiting, overlapping = measure(Raftify(3, tls=False), count, backlog)

    compare(report, f"rolling restart, {count} times", waiting, etcd_waiting)
    name = f"a stop while a node is {backlog:,} writes behind, {count} times"
    compare(report, name, overlapping, etcd_overlapping)
    report.figure(name, "rounds in which it was still behind", overlapping.overlaps)
    if etcd_overlapping:
        report.figure(name, "rounds in which etcd's was still behind", etcd_overlapping.overlaps)
