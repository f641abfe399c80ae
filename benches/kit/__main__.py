"""`make bench-kit`: measures coordination primitives on `raftify_ffi.kit`, etcd and Redis, from one Python process
each, in alternating windows.

    make bench-kit BENCH="[--only lock,get] [--inflight 1,64,256] [--windows 4] [--secs 1] [--items 1000000] [--rtt 20]
                          [SERVICE...]"

A service is raftify, etcd, redis or postgres. Ours and etcd have three nodes, the others one. Each syncs a write
before it answers. The figures are those of `make bench`, for each use of the service.

If BENCH_OLDER_PYTHON names a Python that has another release of raftify_ffi, the workloads with a rate also run on that release.
"""

import argparse
import asyncio
import os
import shutil
import signal
import subprocess
import sys
from functools import partial

from builds import require_optimised_build
from cluster import DATA, HERE, START_TIMEOUT, Node, Server, make, syncs_per_second
from turns import OLDER, OLDER_PYTHON, Row, Side, free_pairs, positive, python_of, table, take_turns

from raftify_ffi import connect_blocking

from . import django_page, memory, round_trips

#: The bytes of a command: a key and the value.
PAYLOAD = 128
WORKS = {
    "lock": "a lock is taken and released",
    "queue": "a job is put, taken and done",
    "set": "a value is set",
    "get": "a value is read",
    "insert": "a row is inserted",
    "propose": "a command of bytes is proposed, or a value is set",
    "blocking": "blocking calls, compared with an async proposal",
    "memory": "the memory that an item takes",
    "round-trips": "the round trips of each call, on delayed links",
    "celery": "Celery runs empty tasks",
    "django": "a Django page with 20 small queries",
}
#: The rows of the `blocking` table: their names, clusters and workloads.
BLOCKING_ROWS = [
    ("raftify_ffi, async propose", "store", "propose"),
    ("raftify_ffi, async set", "raftify", "set"),
    *((f"raftify_ffi, blocking {work}", "raftify", f"blocking-{work}") for work in ("set", "get", "lock", "queue")),
    *((f"redis, blocking {work}", "redis", f"blocking-{work}") for work in ("set", "get")),
]
#: What is measured with a cluster of its own of ours.
OWN = {"insert": "sql", "propose": "store"}
NODES = {"raftify": 3, "sql": 3, "store": 3, "etcd": 3, "redis": 1}
#: The program of each other service. Where there is none, the service is left out.
PROGRAMS = {"etcd": "etcd", "redis": "redis-server"}
SERVICES = ["raftify", *PROGRAMS, "postgres"]


def start(name: str) -> Side:
    """Starts the nodes of a service and a program that uses them."""
    service, python = name.removesuffix(OLDER), python_of(name)
    label = name.replace(" ", "-")
    peers = ",".join(f"{i}=127.0.0.1:{port}" for i, port in enumerate(free_pairs(NODES[service]), 1))
    folder, directory = HERE / "kit", DATA / label
    nodes: list[Node] = []
    side = Side(name, nodes, 1, peers)
    try:
        for i in range(1, NODES[service] + 1):
            nodes.append(Server(folder / service, i, peers, directory / str(i), label=label, python=python))
        if service not in PROGRAMS:
            # A read costs more on the leader than on a follower, so the election must not decide which the client gets.
            with connect_blocking(peers.split(",")[0].removeprefix("1=")) as client:
                client.transfer_leader(1, timeout=START_TIMEOUT)
        side.client = Node(folder / "client", 0, peers, directory / "client", [service], f"{label}-client", python)
        side.client.hear_word("READY", START_TIMEOUT)
    except BaseException:
        side.stop()
        raise
    return side


def rows_of(sides: list[Side], work: str, inflight: int) -> list[Row]:
    if work == "blocking":
        wanted = BLOCKING_ROWS
    else:
        wanted = [("raftify_ffi", OWN.get(work, "raftify"), work), *((name, name, work) for name in PROGRAMS)]
    return [
        Row(name + suffix, side, partial("{} {} {} {} {}".format, command, PAYLOAD, inflight), by_client=True)
        for name, cluster, command in wanted
        for suffix in ("", OLDER)
        for side in sides
        if side.name == cluster + suffix
    ]


def measure(sides: list[Side], args: argparse.Namespace) -> None:
    for work in args.only:
        # Web workers and task queues make one blocking call at a time.
        for number in [1] if work == "blocking" else args.inflight:
            if not (rows := rows_of(sides, work, number)):
                continue
            take_turns(rows, 1, args.secs, 0)
            for row in rows:
                row.clear()
            take_turns(rows, args.windows, args.secs, 0)
            print(f"\n{WORKS[work]}, {number} in flight\n\n{table(rows)}", flush=True)


def chosen(text: str, there: list[str]) -> list[str]:
    """Reads a list of names from the command line."""
    names = text.split(",")
    if unknown := set(names) - set(there):
        raise argparse.ArgumentTypeError(f"{', '.join(sorted(unknown))}: choose from {', '.join(there)}")
    return names


def is_there(service: str) -> bool:
    if service not in PROGRAMS or shutil.which(PROGRAMS[service]):
        return True
    print(f"bench: there is no {PROGRAMS[service]} on this machine: {service} is left out", file=sys.stderr)
    return False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=partial(chosen, there=list(WORKS)), default=list(WORKS), metavar="WORKS")
    parser.add_argument("--inflight", type=lambda text: [*map(positive, text.split(","))], default=[1, 64, 256])
    parser.add_argument("--windows", type=positive, default=4, help="of each service")
    parser.add_argument("--secs", type=positive, default=1, help="of a window")
    parser.add_argument("--items", type=positive, default=1_000_000, help="of each kind, for the memory table")
    parser.add_argument("--rtt", type=positive, default=20, help="the milliseconds of a round trip on a delayed link")
    parser.add_argument("services", nargs="*", metavar="SERVICE", help="by default: all")
    args = parser.parse_args()
    if unknown := set(args.services) - set(SERVICES):
        parser.error(f"{', '.join(sorted(unknown))}: a service is one of {', '.join(SERVICES)}")
    named, has_django = args.services or SERVICES, "django" in args.only
    postgres = django_page.postgres_programs() if has_django and "postgres" in named else None
    has_memory, has_round_trips = "memory" in args.only, "round-trips" in args.only
    args.only = [work for work in args.only if work not in ("memory", "round-trips", "django")]
    services = [one for one in named if args.only and one != "postgres" and is_there(one)]
    brokers = [one for one in ("raftify", "redis") if one in services and "celery" in args.only]
    args.only = [work for work in args.only if work != "celery"]
    services = services if args.only else []
    if not os.environ.get("BENCH_BUILT") and (postgres or set(services) & set(PROGRAMS)):
        subprocess.run(make("peers", "clients"), check=True)
    if "raftify" in services:
        ours = [OWN.get(work, "raftify") for work in args.only] + (["store"] if "blocking" in args.only else [])
        at = services.index("raftify")
        services[at : at + 1] = dict.fromkeys(ours)
    if OLDER_PYTHON:
        services += [service + OLDER for service in services if service not in PROGRAMS]
    # The servers would keep running if this process exited without running its `finally`.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("bench: terminated"))
    shutil.rmtree(DATA, ignore_errors=True)
    DATA.mkdir(parents=True)
    sides: list[Side] = []
    try:
        if has_memory:
            memory.measure(args.items)
        if has_round_trips:
            asyncio.run(round_trips.measure(args.rtt / 1000, args.windows, args.windows * args.secs))
        if has_django and ("raftify" in named or postgres):
            django_page.measure("raftify" in named, postgres, args.windows, args.secs, args.rtt / 1000)
        if args.only:
            print(f"this disk: {syncs_per_second(DATA, 2.0):.0f} appends of 4 KiB made durable a second", flush=True)
        for service in services:
            sides.append(start(service))
        measure(sides, args)
        while sides:
            sides.pop().stop()
        if brokers:
            from . import celery_tasks  # only this workload needs Celery

            celery_tasks.measure(brokers, args.windows, args.secs)
    finally:
        for side in sides:
            side.stop()
        shutil.rmtree(DATA, ignore_errors=True)
    return 0


if __name__ == "__main__":
    require_optimised_build()
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("bench: interrupted")
