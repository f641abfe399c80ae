"""A node whose writes take as long as their caller says. They sleep, which leaves the cores to the clients."""

import argparse
import asyncio
import time
from pathlib import Path
from typing import Any

from raftify_ffi import Config, Raft, RaftConfig, Replicated, command, kit, run

#: A stalling event loop alternates between these.
BLOCKED_S, FREE_S = 0.25, 0.025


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


def stall_file(node_id: int) -> Path:
    return Path(f"stall-{node_id}")


async def stall_on_request(raft: Raft[Any]) -> None:
    while True:
        await asyncio.sleep(FREE_S)
        if stall_file(raft.node_id).exists():
            work(BLOCKED_S)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=["class", "kit", "sql"])
    parser.add_argument("addrs", nargs="+")
    parser.add_argument("--id", type=int, required=True)
    parser.add_argument("--listen")
    parser.add_argument("--election-timeout", type=float)
    args = parser.parse_args()

    timing = RaftConfig(election_timeout=args.election_timeout) if args.election_timeout else RaftConfig()
    config = Config(timing, log_dir="data", listen_addr=args.listen)
    nodes = dict(enumerate(args.addrs, start=1))
    run(store_of(args.system, args.id), nodes=nodes, node_id=args.id, config=config, main=stall_on_request)


if __name__ == "__main__":
    main()
