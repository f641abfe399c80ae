"""`make bench BENCH=--jobs`: the rate of jobs on a datastore's cluster, next to a cluster of only the kit.

The producers and the workers run on the leader of three nodes.
"""

import asyncio
import shutil
import statistics
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

import datastores
from cluster import DATA
from datastores import Nodes, serve

from raftify_ffi import Datastore, Outbox, Raft, command, kit

JOBS = {1: 300, 64: 3200}
ROUNDS = 7
GOAL = 0.8


@dataclass
class Mail:
    order: int
    to: str = "ann@example.com"


class Shop(Datastore):
    mails: Outbox[Mail]

    @command
    def confirm(self, mail: Mail) -> None:
        self.mails.put(mail)


async def answer(raft: Raft[Any], cls: Any, request: str) -> Any:
    match request.split():
        case [source, tasks]:
            async with kit.on(raft) as shared:
                queue = shared.queue("mails", Mail)
                put = queue.put if source == "queue" else partial(raft.call, Shop.confirm)
                return await jobs_per_second(queue, put, int(tasks))
        case _:
            return await datastores.answer(raft, cls, request)


async def jobs_per_second(queue: kit.Queue[Mail], put: Any, tasks: int) -> float:
    """Runs that many producers, and as many workers."""
    waiting, finished = set(range(JOBS[tasks])), asyncio.Event()

    async def produce(first: int) -> None:
        for order in range(first, JOBS[tasks], tasks):
            await put(Mail(order))

    async def send(mail: Mail) -> None:
        waiting.remove(mail.order)
        if not waiting:
            finished.set()

    begun = time.perf_counter()
    await asyncio.gather(*map(produce, range(tasks)), *(queue.work(send, until=finished) for _ in range(tasks)))
    return JOBS[tasks] / (time.perf_counter() - begun)


def measure() -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        alone, beside = (Nodes(name, stack, __file__) for name in ("SharedState", "Shop"))
        sides = [(alone, "queue"), (beside, "queue"), (beside, "outbox")]

        print(f"\njobs a second, and a datastore's ratios to that; the goal is {GOAL}\n")
        print("| producers and workers | only the kit | Queue.put | Outbox.put |\n|---|---|---|---|")
        for tasks in JOBS:
            turns = [[nodes.ask(nodes.leader, f"{source} {tasks}") for nodes, source in sides] for _ in range(ROUNDS)]
            rate = statistics.median(turn[0] for turn in turns)
            queue, outbox = (statistics.median(turn[side] / turn[0] for turn in turns) for side in (1, 2))
            print(f"| {tasks} | {rate:,.0f} | {queue:.2f} | {outbox:.2f} |")


if __name__ == "__main__":
    asyncio.run(serve(Shop if sys.argv[1] == "Shop" else kit.SharedState, answer))
