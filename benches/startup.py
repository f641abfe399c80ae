"""The CPU time of short `raftify_cli` commands, relative to importing the package's dependencies.

The commands take turns against one node of `raftify_cli serve`, whose own time is not counted. A first round, which is
not counted either, lets Python cache its bytecode.
"""

import argparse
import os
import resource
import statistics
import subprocess
import sys

from builds import require_optimised_build
from cluster import DATA, START_TIMEOUT, free_ports
from turns import positive

PYTHON = os.environ.get("BENCH_PYTHON", sys.executable)
CLI = [PYTHON, "-c", "from raftify_ffi.cli import main; main()"]
BASELINE = "import asyncio, cffi, click, msgspec"
IMPORTS = (BASELINE, "from raftify_ffi import RaftServiceClient", "from raftify_ffi import Raft")
COMMANDS = ("set config colour blue", "get config colour", "status", "health", "--help")


def cpu_seconds(command: list[str], addr: str) -> float:
    """Runs a command, and returns its user and system time."""
    environment = {**os.environ, "RAFTIFY_ENDPOINTS": addr, "PYTHONDONTWRITEBYTECODE": ""}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, cwd=DATA, env=environment, stdout=subprocess.DEVNULL, check=True, timeout=START_TIMEOUT)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(addr: str, rounds: int) -> dict[str, list[float]]:
    rows = {statement: [PYTHON, "-c", statement] for statement in IMPORTS}
    rows |= {f"raftify_cli {line}": [*CLI, *line.split()] for line in COMMANDS}
    times = [{name: cpu_seconds(command, addr) for name, command in rows.items()} for _ in range(rounds + 1)]
    return {name: [one[name] for one in times[1:]] for name in rows}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=positive, default=10, help="how often each command runs")
    rounds = parser.parse_args().rounds
    DATA.mkdir(parents=True)
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    with subprocess.Popen([*CLI, "serve", "--peers", f"1={addr}"], cwd=DATA, stderr=subprocess.DEVNULL) as node:
        try:
            # Unlike the CLI, a client waits for the node to listen.
            wait = f"import raftify_ffi.kit as kit; kit.connect_blocking({addr!r}).within(50).counter('starts').add(1)"
            cpu_seconds([PYTHON, "-c", wait], addr)
            times = measure(addr, rounds)
        finally:
            node.terminate()
    print("| Process | CPU ms | Relative to the first row |\n|---|---|---|")
    for name, seconds in times.items():
        ratio = statistics.median(ours / theirs for ours, theirs in zip(seconds, times[BASELINE]))
        print(f"| `{name}` | {statistics.median(seconds) * 1e3:.0f} | {ratio:.2f} |")


if __name__ == "__main__":
    require_optimised_build()
    main()
