"""A node whose writes take as long as their caller says. They sleep, which leaves the cores to the clients."""

from __future__ import annotations

import argparse
import time
from typing import Any

from raftify_ffi import Config, Replicated, command, kit, run


def work(seconds: float) -> int:
    if seconds:
        time.sleep(seconds)
    return 0


class Register(Replicated):
    value: str
    leases: kit.Leases

    def __init__(self) -> None:
        self.value = ""
        self.leases = kit.Leases()

    @command
    def write(self, value: str, cost: float) -> None:
        work(cost)
        self.value = value


def slow_down_counters() -> None:
    """Makes the name of a counter its cost in seconds. The kit has no hook for slow code."""
    set_counter = kit.Counters._set

    def set_slowly(counters: kit.Counters, name: str, number: int) -> int:
        work(float(name))
        return set_counter(counters, name, number)

    kit.Counters._set = set_slowly


def store_of(system: str, node_id: int) -> Any:
    if system == "class":
        return Register()
    if system == "sql":
        return kit.SqliteStore(f"{node_id}.sqlite", on_connect=lambda db: db.create_function("work", 1, work))
    slow_down_counters()
    return kit.SharedState()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=["class", "kit", "sql"])
    parser.add_argument("addrs", nargs="+")
    parser.add_argument("--id", type=int, required=True)
    args = parser.parse_args()

    config = Config(log_dir="data")
    nodes = dict(enumerate(args.addrs, start=1))
    run(store_of(args.system, args.id), nodes=nodes, node_id=args.id, config=config)


if __name__ == "__main__":
    main()
