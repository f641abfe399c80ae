"""Measures blocking calls beside a thread that computes, next to psycopg and redis-py.

A thread that gives up the GIL waits for one switch interval to get it back. So a call's extra time, divided by that
interval, counts its waits. Use a quiet Linux machine with at least two cores, because other load lowers the counts.
"""

import argparse
import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from builds import require_optimised_build
from cluster import DATA, OUT, START_TIMEOUT, Node, build, free_ports, wait_until
from sql_writes import start, start_nodes, start_postgres
from store import Table

from raftify_ffi import Config, Raft, connect_blocking, dbapi, kit

Calls = dict[str, Callable[[], object]]

DEFAULT_INTERVAL_S = 0.005
SHORT_INTERVAL_S = 0.0005


def key() -> bytes:
    return random.randbytes(8)


def three_peers() -> tuple[dict[int, str], str]:
    """Returns three free addresses by node id, and the same as an option's value."""
    peers = {number: f"127.0.0.1:{port}" for number, port in enumerate(free_ports(3), 1)}
    return peers, ",".join(f"{number}={addr}" for number, addr in peers.items())


def class_calls(stack: ExitStack, directory: Path) -> Iterator[Calls]:
    peers, option = three_peers()
    for number in (2, 3):
        stack.callback(Node(build("python-call"), number, option, directory / str(number)).kill)

    config = Config(log_dir=str(directory / "1"))
    with Raft.build_blocking(1, peers[1], Table(), config=config, peers=peers) as node:
        node.wait_for(ready=True, timeout=START_TIMEOUT)
        yield {
            "A node's query": lambda: node.call(Table.get, key()),
            "A node's command": lambda: node.call(Table.put, b"key", b"value"),
        }

    with connect_blocking(peers[2], peers[3]) as client:
        yield {
            "A client's query": lambda: client.call(Table.get, key()),
            "A client's command": lambda: client.call(Table.put, b"key", b"value"),
        }


def kit_calls(stack: ExitStack, directory: Path) -> Iterator[Calls]:
    peers, option = three_peers()
    for number in peers:
        serve = [sys.executable, "-m", "raftify_ffi.cli", "serve", f"--id={number}", f"--peers={option}"]
        start(stack, directory, *serve, errors=subprocess.DEVNULL)

    with kit.connect_blocking(f"raftify://{peers[1]}?timeout={START_TIMEOUT}") as shared:
        values = shared.dict("values")
        yield {"`dict.get`": lambda: values.get(key().hex())}


def sql_calls(stack: ExitStack, directory: Path) -> Iterator[Calls]:
    with closing(dbapi.connect(start_nodes(stack, directory, sys.executable), isolation_level=None)) as db:
        yield {"An SQL query": lambda: db.execute("SELECT ?", [key()]).fetchall()}


def postgres_calls(stack: ExitStack, _: Path) -> Iterator[Calls]:
    import psycopg

    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))  # its user may be unable to enter the checkout
    with psycopg.connect(start_postgres(stack, directory), autocommit=True) as db:
        yield {"psycopg's query": lambda: db.execute("SELECT %s", [key()]).fetchall()}


def redis_calls(stack: ExitStack, directory: Path) -> Iterator[Calls]:
    import redis

    if shutil.which("redis-server") is None:
        raise SystemExit("bench: install redis-server from your system's packages")
    (port,) = free_ports(1)
    start(stack, directory, "redis-server", "--bind", "127.0.0.1", "--port", str(port))
    server = stack.enter_context(redis.Redis("127.0.0.1", port))

    def is_up() -> bool:
        with suppress(redis.ConnectionError):
            return bool(server.ping())
        return False

    wait_until(is_up, START_TIMEOUT)
    yield {"redis-py's `get`": lambda: server.get(key())}


SYSTEMS = {"class": class_calls, "kit": kit_calls, "sql": sql_calls, "postgres": postgres_calls, "redis": redis_calls}


def pin_threads(cores: set[int]) -> None:
    for thread in os.listdir("/proc/self/task"):
        with suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread), cores)


@contextmanager
def busy_thread(switch_interval: float) -> Iterator[None]:
    """Runs Python code on a core of its own, as on a larger machine."""
    cores = os.sched_getaffinity(0)
    done = threading.Event()

    def compute() -> None:
        os.sched_setaffinity(0, {max(cores)})
        while not done.is_set():
            sum(range(2000))

    pin_threads(cores - {max(cores)})
    sys.setswitchinterval(switch_interval)
    thread = threading.Thread(target=compute)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        sys.setswitchinterval(DEFAULT_INTERVAL_S)
        pin_threads(cores)


def mean_seconds(call: Callable[[], object], window: float) -> float:
    begun = time.monotonic()
    count = 0
    while not count or time.monotonic() - begun < window:
        call()
        count += 1
    return (time.monotonic() - begun) / count


def measure(name: str, call: Callable[[], object], windows: int) -> None:
    call()  # waits for the cluster
    rounds = []
    for _ in range(windows):
        times = [mean_seconds(call, 0.3)]
        for interval, window in ((DEFAULT_INTERVAL_S, 1.0), (SHORT_INTERVAL_S, 0.3)):
            with busy_thread(interval):
                times.append(mean_seconds(call, window))
        rounds.append(times)

    alone, busy, shorter = map(statistics.median, zip(*rounds))
    waits = (busy - alone) / DEFAULT_INTERVAL_S
    print(f"| {name} | {alone * 1e3:.2f} | {busy * 1e3:.1f} | {waits:.1f} | {shorter * 1e3:.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--windows", type=int, default=5)
    args = parser.parse_args()
    require_optimised_build()
    sys.path.append(str(OUT / "peers" / "clients"))

    print("| Call | Alone, ms | Beside a busy thread, ms | Waits | With a switch interval of 0.5 ms |")
    print("|---" * 5 + "|")
    for system in args.only:
        directory = DATA / system
        directory.mkdir(parents=True)
        with ExitStack() as stack:
            for calls in SYSTEMS[system](stack, directory):
                for name, call in calls.items():
                    measure(name, call, args.windows)


if __name__ == "__main__":
    main()
