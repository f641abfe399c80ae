"""Kills the leader with SIGKILL while a Python client writes, and measures the longest pause between two writes.

raftify_ffi and etcd both run with their default settings. The etcd clusters mostly wait, so they run concurrently.
Ours run afterwards, one at a time.
"""

import itertools
import random
import shutil
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from cluster import make

from .report import Report
from .services import Etcd, Raftify, Service

#: The number of nodes, and whether they use TLS.
VARIANTS = [(3, False), (3, True), (5, False), (5, True)]
#: The wait before each round, in which a client connects directly to the new leader.
SETTLE_S = 0.25
#: The kill comes at a random moment within this time, which is one of etcd's heartbeat intervals.
KILL_WITHIN_S = 0.1


def pause_after_a_kill(service: Service) -> float:
    leader = service.agreed_leader()
    survivor = service.other_than(leader)
    time.sleep(SETTLE_S)
    service.write(survivor)
    victim = service.processes[leader]
    threading.Timer(random.uniform(0, KILL_WITHIN_S), victim.kill).start()
    acknowledged, is_dead = [time.perf_counter()], False
    while not is_dead:  # the last write begins after the death
        is_dead = victim.poll() is not None
        service.write(survivor)
        acknowledged.append(time.perf_counter())
    service.start(leader)
    return max(later - earlier for earlier, later in itertools.pairwise(acknowledged))


def pauses(service: Service, kills: int) -> list[float]:
    with closing(service):
        for node_id in service.ports:
            service.start(node_id)
        return [pause_after_a_kill(service) for _ in range(kills)]


def run(report: Report, quick: bool, kills: int | None = None) -> None:
    count = kills or (5 if quick else 100)
    subprocess.run(make("raftify_c", "certificates"), check=True)
    etcd: dict[tuple[int, bool], list[float]] = {}
    if shutil.which("etcd"):
        clusters = [Etcd(size, tls) for size, tls in VARIANTS]
        with ThreadPoolExecutor(len(clusters)) as pool:
            try:
                etcd = dict(zip(VARIANTS, pool.map(lambda cluster: pauses(cluster, count), clusters)))
            finally:  # after Ctrl-C, the pool must not wait for the remaining kills
                for cluster in clusters:
                    cluster.is_cancelled = True
    else:
        print("bench: etcd is not installed, so failover is measured without it", file=sys.stderr)
    for size, tls in VARIANTS:
        ours, theirs = pauses(Raftify(size, tls), count), etcd.get((size, tls))
        variant = f"{size} nodes{', TLS' * tls}"
        name = f"kill -9 of the leader, {count} times, {variant}"
        for label, summary, goal in (("median", statistics.median, 0.05), ("worst", max, 0.2)):
            report.figure(name, f"{label} pause", 1000 * summary(ours), "ms")
            if theirs:
                report.figure(name, f"{label} pause of etcd", 1000 * summary(theirs), "ms")
                report.figure(name, f"{label} pause, relative to etcd", summary(ours) / summary(theirs), below=goal)
        report.series("failover", f"raftify_ffi, {variant}", ours)
        report.series("failover", f"etcd, {variant}", theirs)
