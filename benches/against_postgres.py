"""Compares an order service on a datastore with the same on PostgreSQL, which has two standbys and quorum commit.

The systems take turns, and a ratio is the median over those turns. CPU time is that of the whole machine, for each call. With
BENCH_OLDER_PYTHON, it also measures the nodes and the client of the release that this Python has.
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
from typing import Any

from builds import require_optimised_build
from cluster import HERE, free_ports
from order_service import MAX_INFLIGHT, OPERATIONS, PAGE
from postgres import start_postgres
from turns import OLDER_PYTHON, positive

OURS, POSTGRES = "Datastore", "PostgreSQL"


def start(stack: ExitStack, python: str, *arguments: Any) -> subprocess.Popen[str]:
    command = [python, str(HERE / "order_service.py"), json.dumps(arguments)]
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    stack.callback(process.kill)
    return process


def start_nodes(stack: ExitStack, directory: Path, python: str) -> str:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    for node_id in (1, 2, 3):
        start(stack, python, "node", node_id, addresses, str(directory))
    return f"raftify://{addresses[0]}?node={addresses[1]}&node={addresses[2]}&timeout=60"


class System:
    """Three servers, and the process of their client."""

    def __init__(self, stack: ExitStack, name: str, python: str, rows: int) -> None:
        self.name = name
        # /tmp may be in memory, and PostgreSQL's user may be unable to enter the checkout.
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        url = start_postgres(stack, home) if name == POSTGRES else start_nodes(stack, home, python)
        self._client = start(stack, python, "client", url, rows)
        self.ask("fill")

    def ask(self, *request: Any) -> Any:
        print(json.dumps(request), file=self._client.stdin, flush=True)
        if not (answer := self._client.stdout.readline()):
            raise SystemExit(f"bench: the client of {self.name} has failed, see above")
        return json.loads(answer)


def compare(systems: list[System], operation: str, args: argparse.Namespace) -> None:
    for system in systems:
        system.ask("window", operation, MAX_INFLIGHT, args.secs / 2)  # every connection prepares its statements

    for inflight in args.inflight:
        turns = [[one.ask("window", operation, inflight, args.secs) for one in systems] for _ in range(args.windows)]
        ours, *others = zip(*turns)
        for system, windows in zip(systems, (ours, *others)):
            rate, cpu = map(statistics.median, zip(*windows))
            ratios = [own[0] / other[0] for own, other in zip(ours, windows)]
            ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            cells = [OPERATIONS[operation].title, str(inflight), system.name, f"{rate:,.0f}", f"{cpu:.0f}"]
            print(f"| {' | '.join(cells)} | {'' if windows is ours else ratio} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=OPERATIONS, help="by default, all operations")
    parser.add_argument("--inflight", nargs="+", type=positive, default=[1, MAX_INFLIGHT])
    parser.add_argument("--windows", type=positive, default=5)
    parser.add_argument("--secs", type=float, default=1.0, help="of a window")
    parser.add_argument(
        "--rows", type=positive, default=10_000, help=f"below {MAX_INFLIGHT * PAGE:,}, concurrent pages are equal"
    )
    args = parser.parse_args()
    if max(args.inflight) > MAX_INFLIGHT:
        parser.error(f"--inflight can be at most {MAX_INFLIGHT}, the size of PostgreSQL's pool")
    if args.rows < 8 * PAGE:
        parser.error(f"--rows must be at least {8 * PAGE}")

    require_optimised_build()
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.getenv("PYTHONPATH"), f"{HERE}/out/peers/clients"]))
    pythons = {OURS: sys.executable, POSTGRES: sys.executable, "Older release": OLDER_PYTHON}
    with ExitStack() as stack:
        systems = [System(stack, name, python, args.rows) for name, python in pythons.items() if python]
        expected, *answers = (system.ask("answers") for system in systems)
        if any(one != expected for one in answers):
            raise SystemExit("bench: the systems answer differently, so their figures would not count")

        print("| Call | In flight | System | Per second | CPU µs | The datastore's ratio to it |\n" + "|---" * 6 + "|")
        for operation in args.only:
            compare(systems, operation, args)

        if not all(system.ask("has_every_write") for system in systems):
            raise SystemExit("bench: a system has lost writes, so the figures do not count")


if __name__ == "__main__":
    main()
