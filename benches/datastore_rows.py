"""`make bench BENCH=--rows` and `--restart`: a datastore with several kinds of rows, next to the release of BENCH_OLDER_PYTHON.

The nodes run this file, so it uses only public names that the previous release has too.
"""

import asyncio
import dataclasses
import shutil
import statistics
import sys
import time
from contextlib import ExitStack
from typing import Annotated, Any

import models
from cluster import DATA
from datastores import INFLIGHT, ROUNDS, Nodes, serve
from indexes import ORDERS, ORDERS_PER_FILL
from orders import Line, Order, id_of, new_order
from turns import OLDER_PYTHON

from raftify_ffi import Datastore, Index, Raft, Table, Unique, command, query

CALLS = 5120
ORDERS_PER_CUSTOMER = 50
RESTARTS = 3
PYTHONS = [sys.executable, *filter(None, [OLDER_PYTHON])]


class Shop(Datastore):
    orders: Table[int, Order]

    @staticmethod
    def new_row(key: int) -> Any:
        return new_order(key, key % (ORDERS // ORDERS_PER_CUSTOMER))

    @command
    def store(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @command
    def edit(self, key: int) -> None:
        self.orders[key].lines[0].count += 1

    @query
    def edits(self) -> int:
        return sum(order.lines[0].count for order in self.orders.values())


class ModelShop(Shop):
    orders: Table[int, models.Order]

    @staticmethod
    def new_row(key: int) -> Any:
        return models.Order(**dataclasses.asdict(Shop.new_row(key)))

    @command
    def store(self, key: int, order: models.Order) -> None:
        self.orders[key] = order


class IndexedShop(Shop):
    orders: Annotated[Table[int, Order], Unique("id"), Index("customer")]

    @command
    def fill(self, first: int) -> None:
        for key in range(first, min(first + ORDERS_PER_FILL, ORDERS)):
            self.orders[key] = self.new_row(key)

    @query
    def is_indexed(self) -> bool:
        last = self.orders.by("id").get(id_of(ORDERS - 1))
        return last is not None and self.orders.by("customer").count() == ORDERS


@dataclasses.dataclass
class SmallOrder:
    customer: str
    lines: list[Line]


class SmallShop(Shop):
    orders: Table[int, SmallOrder]

    @staticmethod
    def new_row(key: int) -> Any:
        order = Shop.new_row(key)
        return SmallOrder(order.customer, order.lines[:1])

    @command
    def store(self, key: int, order: SmallOrder) -> None:
        self.orders[key] = order


ROWS = {Shop: "dataclasses", ModelShop: "pydantic models", IndexedShop: "two indexes", SmallShop: "below 200 bytes"}

#: The calls that `run` makes. Creating them is not measured.
planned: list[tuple[Any, ...]] = []


async def answer(raft: Raft[Any], cls: Any, request: str) -> Any:
    match request.split():
        case ["leader"]:
            return raft.status.leader_id
        case ["cpu"]:
            await raft.read(lambda _: None)  # a follower must have applied everything
            return time.process_time()
        case ["edits" | "is_indexed" as name]:
            return await raft.call(getattr(cls, name))
        case ["fill"]:
            for first in range(0, ORDERS, ORDERS_PER_FILL):
                await raft.call(cls.fill, first)
            await raft.snapshot(timeout=600)
        case ["plan", workload, start, stop]:
            keys = range(int(start), int(stop))
            planned[:] = [(cls.edit, key) if workload == "edit" else (cls.store, key, cls.new_row(key)) for key in keys]
        case ["run"]:
            return await calls_per_second(raft)
    return None


async def calls_per_second(raft: Raft[Any]) -> float:
    async def call_in_turn(first: int) -> None:
        for call in planned[first::INFLIGHT]:
            await raft.call(*call)

    begun = time.monotonic()
    await asyncio.gather(*map(call_in_turn, range(INFLIGHT)))
    return len(planned) / (time.monotonic() - begun)


def figures_of(nodes: Nodes, workload: str, turn: int) -> tuple[float, float, float]:
    """Returns the calls per second, and the CPU µs of each on the leader and on a follower."""
    nodes.ask(nodes.leader, f"plan {workload} {turn * CALLS} {(turn + 1) * CALLS}")
    rate, leader, follower = nodes.run("run", CALLS)
    return rate, leader * 1e6, follower * 1e6


def cell(turns: list[list[float]], digits: int = 0) -> str:
    """Each turn has this release's figure, and then the older one's if there is one."""
    text = f"{statistics.median(turn[0] for turn in turns):,.{digits}f}"
    if OLDER_PYTHON:
        text += f" ({statistics.median(ours / older for ours, older in turns):.2f})"
    return text


def measure_calls() -> None:
    print(f"\nnew orders, stored and then edited by the leader: three nodes, {INFLIGHT} calls in flight")
    print("parentheses have the ratio to BENCH_OLDER_PYTHON\n")
    print("| rows | call | a second | CPU us, leader | CPU us, follower |\n|---|---|---|---|---|")
    for cls, text in ROWS.items():
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, DATA, ignore_errors=True)
            clusters = [Nodes(cls.__name__, stack, __file__, python) for python in PYTHONS]
            for workload in ("store", "edit"):
                turns = [[figures_of(nodes, workload, turn) for nodes in clusters] for turn in range(ROUNDS)]
                cells = [cell([[figures[column] for figures in turn] for turn in turns]) for column in range(3)]
                print(f"| {text} | {workload} | {' | '.join(cells)} |", flush=True)

            if {nodes.ask(nodes.leader, "edits") for nodes in clusters} != {ROUNDS * CALLS}:
                raise SystemExit("bench: an edit is missing, so the figures do not count")


def restart_seconds(node: Nodes) -> float:
    """Returns the CPU time from the start of the process until it has answered a lookup."""
    node.restart(1)
    if not node.ask(1, "is_indexed"):
        raise SystemExit("bench: an index is incomplete, so the figures do not count")
    return node.ask(1, "cpu")


def measure_restart() -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        nodes = [Nodes(IndexedShop.__name__, stack, __file__, python, size=1) for python in PYTHONS]
        for node in nodes:
            node.ask(1, "fill")
        turns = [[restart_seconds(node) for node in nodes] for _ in range(RESTARTS)]
    print(f"\nthe CPU seconds of a restart with {ORDERS:,} orders and two indexes: {cell(turns, digits=2)}")


if __name__ == "__main__":
    asyncio.run(serve({cls.__name__: cls for cls in ROWS}[sys.argv[1]], answer))
