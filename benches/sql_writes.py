"""Compares SQL on three nodes with PostgreSQL, which has two standbys and quorum commit, in alternating windows.

With BENCH_OLDER_PYTHON, it also measures the release that this Python has. CPU time is that of the whole machine.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from builds import require_optimised_build
from cluster import HERE, busy_seconds, free_ports
from postgres import start_postgres

WORKLOADS = ("transaction", "django", "nested", "insert", "query")
WRITERS = (1, 8)


def start(stack: ExitStack, directory: Path, *command: str, errors: int | None = None) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, cwd=directory, stdin=pipe, stdout=pipe, stderr=errors, text=True)
    stack.enter_context(process)
    stack.callback(process.kill)
    return process


def start_nodes(stack: ExitStack, directory: Path, python: str) -> str:
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    peers = ",".join(f"{number}={addr}" for number, addr in enumerate(addrs, 1))
    serve = [python, "-m", "raftify_ffi.cli", "serve", "--sql", f"--peers={peers}"]
    for number in "123":
        functions = "--on-connect=raftify_ffi.contrib.django.db:add_functions"
        start(stack, directory, *serve, f"--id={number}", functions, errors=subprocess.DEVNULL)
    return f"raftify://{addrs[0]}?timeout=30"


def window(writers: list[subprocess.Popen[str]], workload: str, seconds: float) -> tuple[float, float, float]:
    """Returns the calls per second, the milliseconds of CPU time for each, and their 99th percentile in milliseconds."""
    before = busy_seconds()
    for writer in writers:
        print(workload, seconds, file=writer.stdin, flush=True)
    each = [json.loads(writer.stdout.readline()) for writer in writers if writer.stdout]
    times = sorted(time for own in each for time in own)
    rate = len(times) / max(map(sum, each))
    return rate, (busy_seconds() - before) / len(times) * 1e3, times[len(times) * 99 // 100] * 1e3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    parser.add_argument("--windows", type=int, default=5)
    args = parser.parse_args()
    require_optimised_build()
    os.environ["PYTHONPATH"] = os.pathsep.join(
        filter(None, [os.environ.get("PYTHONPATH"), f"{HERE}/out/peers/clients"])
    )
    pythons = {"PostgreSQL": sys.executable, "raftify_ffi": sys.executable, "older": os.getenv("BENCH_OLDER_PYTHON")}
    with ExitStack() as stack:
        systems = {}
        for name, python in pythons.items():
            if python:
                home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))  # /tmp may be in memory
                url = start_postgres(stack, home) if name == "PostgreSQL" else start_nodes(stack, home, python)
                systems[name] = [start(stack, home, python, f"{HERE}/sql_writer.py", url) for _ in range(max(WRITERS))]
                window(systems[name][:1], "create", 0)
                window(systems[name], "django", 0.5)
        print("| Workload | Writers | System | Per second | Of PostgreSQL | CPU ms | p99 ms |\n" + "|---" * 7 + "|")
        for workload, count in ((workload, count) for workload in args.only for count in WRITERS):
            turns = [[window(one[:count], workload, 1) for one in systems.values()] for _ in range(args.windows)]
            for name, own in zip(systems, zip(*turns)):
                rate, cpu, p99 = map(statistics.median, zip(*own))
                share = statistics.median(figures[0] / turn[0][0] for figures, turn in zip(own, turns))
                print(
                    f"| {workload} | {count} | {name} | {rate:.0f} | {share:.2f} | {cpu:.2f} | {p99:.1f} |", flush=True
                )
        for writers in systems.values():
            window(writers[:1], "check", 0)


if __name__ == "__main__":
    main()
