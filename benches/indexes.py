"""`make bench BENCH=--indexes`: what an index costs a datastore with a million orders.

One class has the same orders in two tables, of which one has an index. That index is of the most expensive kind: it is
unique, and its values are random. The calls take turns between the tables, and are made on the leader of three processes.
`BENCH_ORDERS` sets another number of orders.
"""

import asyncio
import copy
import os
import random
import shutil
import statistics
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from typing import Annotated, Any
from uuid import UUID

from cluster import DATA
from datastores import INFLIGHT, ROUNDS, Nodes, serve
from orders import ORDER, Order, id_of

from raftify_ffi import Datastore, Raft, Table, Unique, command, query

LOOKUP_GOAL = 2
INSERT_GOAL = 1.4
BUILD_GOAL = 2
ORDERS = int(os.environ.get("BENCH_ORDERS", "1000000"))
ORDERS_PER_FILL = 2000
CALLS = 2560
LOOKUPS_IN_COMMAND = 4000
TABLES = ("plain", "indexed")


class Shop(Datastore):
    plain: Table[int, Order]
    indexed: Annotated[Table[int, Order], Unique("id")]

    @command
    def fill(self, first: int) -> None:
        for key in range(first, min(first + ORDERS_PER_FILL, ORDERS)):
            self.plain[key] = self.indexed[key] = replace(ORDER, id=id_of(key))

    @command
    def insert(self, table: str, key: int, order: Order) -> None:
        getattr(self, table)[key] = order

    @command
    def edit(self, table: str, key: int) -> None:
        getattr(self, table)[key].lines[0].count += 1

    @command
    def renumber(self, table: str, key: int, new_id: UUID) -> None:
        getattr(self, table)[key].id = new_id

    @command
    def edit_many(self, table: str, ids: dict[int, UUID]) -> None:
        for key, order_id in ids.items():
            order = self.plain[key] if table == "plain" else self.indexed.by("id").get(order_id)
            order.lines[0].count += 1

    @query
    def by_key(self, key: int) -> Order | None:
        return self.plain.get(key)

    @query
    def by_id(self, order_id: UUID) -> Order | None:
        return self.indexed.by("id").get(order_id)


def calls_of(workload: str, table: str, turn: int) -> list[tuple[Any, ...]]:
    """Only the orders that a turn has inserted get other ids."""
    old_keys = random.Random(turn).sample(range(ORDERS), max(CALLS, LOOKUPS_IN_COMMAND))
    new_keys = range(ORDERS + turn * CALLS, ORDERS + (turn + 1) * CALLS)
    if workload == "insert":
        return [(Shop.insert, table, key, replace(ORDER, id=id_of(key))) for key in new_keys]
    if workload == "renumber":
        return [(Shop.renumber, table, key, id_of(-key)) for key in new_keys]
    if workload == "edit":
        return [(Shop.edit, table, key) for key in old_keys[:CALLS]]
    if workload == "edit_many":
        return [(Shop.edit_many, table, {key: id_of(key) for key in old_keys[:LOOKUPS_IN_COMMAND]})]
    return [(Shop.by_key, key) if table == "plain" else (Shop.by_id, id_of(key)) for key in old_keys[:CALLS]]


def scan_and_build_seconds(shop: Shop) -> tuple[float, float]:
    """A copy of a table builds its index at the first lookup, as a node does when it starts."""
    table = copy.copy(shop.indexed)
    start = time.thread_time()
    rows = sum(1 for _ in table.scan())
    scanned = time.thread_time()
    if table.by("id").count() != rows:
        raise SystemExit("bench: the index is incomplete, so the figures do not count")
    return scanned - start, time.thread_time() - scanned


#: The calls that `run` makes. Creating them is not measured.
planned: list[tuple[Any, ...]] = []


async def answer(raft: Raft[Shop], cls: type[Shop], request: str) -> Any:
    name, *arguments = request.split()
    if name == "leader":
        return raft.status.leader_id
    if name == "cpu":
        await raft.read(lambda _: None)  # a follower must have applied everything
        return time.process_time()
    if name == "build":
        return await raft.read(scan_and_build_seconds)
    if name == "fill":
        for first in range(0, ORDERS, ORDERS_PER_FILL):
            await raft.call(Shop.fill, first)
        return None
    if name == "plan":
        workload, table, turn = arguments
        planned[:] = calls_of(workload, table, int(turn))
        return len(planned)

    async def call_in_turn(first: int) -> None:
        for method, *values in planned[first::INFLIGHT]:
            if await raft.call(method, *values) is None and method in (Shop.by_key, Shop.by_id):
                raise SystemExit("bench: a lookup has found nothing, so the figures do not count")

    await asyncio.gather(*map(call_in_turn, range(INFLIGHT)))
    return None


#: The description of each workload, and its goal.
WORKLOADS = {
    "look_up": ("a query for one order", LOOKUP_GOAL),
    "insert": ("an insert", INSERT_GOAL),
    "edit": ("an update of another field", None),
    "renumber": ("an update of the indexed field", None),
    "edit_many": (f"{LOOKUPS_IN_COMMAND:,} lookups with edits in one command", None),
}


def cpu_seconds(nodes: Nodes, workload: str, table: str, turn: int) -> dict[str, float]:
    calls = nodes.ask(nodes.leader, f"plan {workload} {table} {turn}")
    leader, follower = nodes.cpu_seconds("run", calls)
    return {"all three": leader + 2 * follower, "leader": leader, "follower": follower}


def print_row(what: str, where: str, pairs: list[list[float]], goal: float | None) -> None:
    without, with_index = (statistics.median(times) * 1e6 for times in zip(*pairs))
    ratio = statistics.median(after / before for before, after in pairs)
    print(
        f"| {what} | {where} | {without:,.1f} | {with_index:,.1f} | {ratio:.2f} | {f'at most {goal}' if goal else ''} |"
    )


def measure() -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, DATA, ignore_errors=True)
        nodes = Nodes(Shop.__name__, stack, __file__)
        nodes.ask(nodes.leader, "fill")

        print(f"\nan index on {ORDERS:,} orders: three nodes, {INFLIGHT} calls in flight\n")
        print("| work | nodes | CPU us, no index | CPU us, index | ratio | goal |\n|---|---|---|---|---|---|")
        for workload, (text, goal) in WORKLOADS.items():
            turns = [[cpu_seconds(nodes, workload, table, turn) for table in TABLES] for turn in range(ROUNDS)]
            roles = ["leader"] if workload == "look_up" else ["all three", "leader", "follower"]
            for role in roles:
                pairs = [[times[role] for times in turn] for turn in turns]
                print_row(text, role, pairs, goal if role == roles[0] else None)

        follower = nodes.leader % 3 + 1
        print_row("a scan, and building the index", "one", [nodes.ask(follower, "build")], BUILD_GOAL)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        measure()
    else:
        asyncio.run(serve(Shop, answer))
