"""A program that is just a node: `run_node.py ID NODES LOG_DIR`, with NODES as JSON."""

import json
import sys

from raftify_ffi import Raft, Replicated, command, run
from support.harness import quick_config


class Counter(Replicated):
    count: int

    def __init__(self) -> None:
        self.count = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


started: list[Raft[Counter]] = []


async def main(raft: Raft[Counter]) -> None:
    started.append(raft)
    print(f"counted to {await raft.call(Counter.add)}", flush=True)


if __name__ == "__main__":
    nodes = {int(node_id): addr for node_id, addr in json.loads(sys.argv[2]).items()}
    run(Counter(), nodes=nodes, node_id=int(sys.argv[1]), config=quick_config(sys.argv[3]), main=main)
    print(f"returned in term {started[0].status.term if started else None}", flush=True)
