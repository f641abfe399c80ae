"""`make bench-migrations`: how long an activation pauses writes and event loops, on three nodes."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from builds import require_optimised_build
from cluster import DATA, HERE
from migration_node import CASES, TIMEOUT_S, Base
from turns import OLDER, OLDER_PYTHON, positive

from raftify_ffi import BlockingClient, connect_blocking
from raftify_ffi.testing import free_ports

ROWS_PER_COMMAND = 1000


@contextmanager
def cluster(python: str, store: type, addrs: list[str], folder: str) -> Iterator[list[BlockingClient]]:
    """Yields a client for each node."""
    with ExitStack() as stack:
        command = [python, str(HERE / "migration_node.py"), store.__name__, ",".join(addrs), folder]
        for number in range(1, len(addrs) + 1):
            node = stack.enter_context(subprocess.Popen([*command, str(number)]))
            stack.callback(node.kill)
        yield [stack.enter_context(connect_blocking(addr)) for addr in addrs]


def longest_write(client: BlockingClient, work: Callable[[], object]) -> float:
    """Writes during the work, and for a second after it, in which a snapshot may follow."""
    longest = 0.0
    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        ended = pool.submit(time.sleep, 1)
        while not ended.done():
            begun = time.monotonic()
            client.within(TIMEOUT_S).call(Base.book, 0)
            longest = max(longest, time.monotonic() - begun)
            time.sleep(0.005)
        working.result()
    return longest


def longest_stall(clients: list[BlockingClient]) -> float:
    return max(client.within(TIMEOUT_S).call(Base.longest_stall) for client in clients)


def snapshot_all(clients: list[BlockingClient]) -> None:
    with ThreadPoolExecutor(len(clients)) as pool:
        list(pool.map(lambda client: client.snapshot(timeout=TIMEOUT_S), clients))


def measure(python: str, case: str, rows: int) -> str:
    old, new = CASES[case]
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    DATA.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DATA.parent) as folder:
        with cluster(python, old, addrs, folder) as clients:
            for client in clients:
                client.within(TIMEOUT_S).call(Base.book, 0)
            longest_stall(clients)  # waits for the followers
            snapshot_all(clients)

        with cluster(python, new, addrs, folder) as clients:
            client = clients[0]
            for start in range(0, rows, ROWS_PER_COMMAND):
                client.within(TIMEOUT_S).call(Base.book, min(ROWS_PER_COMMAND, rows - start))
            longest_stall(clients)
            snapshot = longest_write(client, lambda: snapshot_all(clients))

            longest_stall(clients)
            term = client.status().term
            activation = longest_write(client, lambda: client.set_version(2, timeout=TIMEOUT_S))
            stall = longest_stall(clients)
            if client.within(TIMEOUT_S).call(Base.book, 0) != rows:
                raise SystemExit(f"bench: {case} has lost rows")
            return f"{activation:.2f} | {snapshot:.2f} | {stall:.2f} | {client.status().term - term}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=positive, default=300_000)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    args = parser.parse_args()
    require_optimised_build()

    print("| Case | Longest write, s | During a snapshot, s | Longest stall of a loop, s | Elections |")
    print("|---|---|---|---|---|")
    for case in args.cases:
        print(f"| {case} | {measure(os.environ.get('BENCH_PYTHON', sys.executable), case, args.rows)} |", flush=True)
        if OLDER_PYTHON:
            print(f"| {case}{OLDER} | {measure(OLDER_PYTHON, case, args.rows)} |", flush=True)


if __name__ == "__main__":
    main()
